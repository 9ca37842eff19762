//! Mutation of valid input: flips bits, and overwrites, inserts, removes, truncates and splices bytes.

use rivven_types::internal::SplitMix64;

/// Maximum length of an input, in bytes: longer than every datagram.
const MAX_LEN: usize = 4_096;

/// Boundary values that often break checks of lengths and ranges.
const EDGES: [u8; 8] = [0x00, 0x01, 0x7f, 0x80, 0xfe, 0xff, 0x10, 0x42];

/// Generator of inputs.
pub(super) struct Mutator {
    state: SplitMix64,
    corpus: Vec<Vec<u8>>,
}

impl Mutator {
    pub(super) const fn new(seed: u64, corpus: Vec<Vec<u8>>) -> Self {
        Self {
            state: SplitMix64(seed),
            corpus,
        }
    }

    const fn draw(&mut self) -> u64 {
        self.state.bits()
    }

    /// Random number below `bound`, which must not be 0.
    fn below(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound.max(1)).unwrap_or(1);
        usize::try_from(self.draw() % bound).unwrap_or(0)
    }

    fn byte(&mut self) -> u8 {
        let [byte, coin, ..] = self.draw().to_le_bytes();
        let edge = EDGES.get(usize::from(byte & 7)).copied();
        edge.filter(|_| coin & 1 == 1).unwrap_or(byte)
    }

    fn sample(&mut self) -> Vec<u8> {
        let at = self.below(self.corpus.len());
        self.corpus.get(at).cloned().unwrap_or_default()
    }

    /// Next input: a sample with one to eight mutations.
    pub(super) fn next(&mut self) -> Vec<u8> {
        let mut input = self.sample();
        for _ in 0..=self.below(8) {
            self.change(&mut input);
        }
        input.truncate(MAX_LEN);
        input
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        let at = self.below(input.len() + 1);
        match self.below(6) {
            0 => {
                let bit = 1 << self.below(8);
                if let Some(byte) = input.get_mut(at) {
                    *byte ^= bit;
                }
            }
            1 => {
                let byte = self.byte();
                if let Some(old) = input.get_mut(at) {
                    *old = byte;
                }
            }
            2 => {
                let byte = self.byte();
                input.insert(at, byte);
            }
            3 => input.truncate(at),
            4 => {
                let end = at + self.below(input.len() - at + 1);
                input.drain(at..end);
            }
            _ => {
                let other = self.sample();
                let from = self.below(other.len() + 1);
                input.truncate(at);
                input.extend(other.into_iter().skip(from));
            }
        }
    }
}
