//! Seeded random numbers, for protocols and simulations that must be reproducible.

use core::time::Duration;

/// SplitMix64 generator (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", OOPSLA 2014):
/// one word of state and equidistributed output, sufficient for gossip and fault injection. Never for secrets.
#[derive(Clone, Debug)]
pub struct SplitMix64(pub u64);

impl SplitMix64 {
    /// Increment of the state with each draw.
    pub const STEP: u64 = 0x9E37_79B9_7F4A_7C15;

    /// Creates the generator of one stream. Streams of the same seed are independent, so events on one link
    /// do not affect the draws of another.
    pub fn new(seed: u64, stream: u64) -> Self {
        let mut mix = Self(seed);
        let base = mix.bits();
        let mut of_stream = Self(base ^ stream.wrapping_mul(0xD6E8_FEB8_6659_FD93));
        Self(of_stream.bits())
    }

    /// Creates the generator for messages from `from` to `to`.
    pub fn of_link(seed: u64, from: u64, to: u64) -> Self {
        Self::new(seed, from.rotate_left(32) ^ to)
    }

    /// Next 64 random bits.
    pub const fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(Self::STEP);
        Self::mix(self.0)
    }

    /// Random number below `bound`; 0 if `bound` is 0.
    pub const fn below(&mut self, bound: u64) -> u64 {
        // The bias of the remainder is negligible for bounds far below 2^64.
        match self.bits().checked_rem(bound) {
            Some(drawn) => drawn,
            None => 0,
        }
    }

    /// Finaliser: a bijection in which every input bit affects every output bit. Gossip digests depend on it.
    pub const fn mix(mut z: u64) -> u64 {
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// True with the given probability; never for 0 or less, always for 1 or more.
    pub fn happens(&mut self, probability: f64) -> bool {
        // 53 bits fit a double exactly, so the comparison has the same result on every machine.
        let draw = self.bits() >> 11;
        let scale = f64::from(1u32 << 31) * f64::from(1u32 << 22);
        #[expect(
            clippy::cast_precision_loss,
            reason = "the draw has 53 bits, which a double holds exactly"
        )]
        let draw = draw as f64;
        draw < probability * scale
    }

    /// Random duration, uniform between zero and `most`, both included.
    pub fn up_to(&mut self, most: Duration) -> Duration {
        let most = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
        let drawn = match most.checked_add(1) {
            Some(values) => self.bits() % values,
            None => self.bits(),
        };
        Duration::from_nanos(drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_give_equal_streams_and_other_links_differ() {
        let draws = |seed, from, to| {
            let mut source = SplitMix64::of_link(seed, from, to);
            [source.bits(), source.bits(), source.bits()]
        };
        assert_eq!(draws(1, 1, 2), draws(1, 1, 2));
        assert_ne!(draws(1, 1, 2), draws(1, 2, 1));
        assert_ne!(draws(1, 1, 2), draws(2, 1, 2));
    }

    #[test]
    fn chance_has_the_given_probability() {
        let mut source = SplitMix64::new(7, 0);
        let hits = (0..10_000).filter(|_| source.happens(0.3)).count();
        assert!((2_850..3_150).contains(&hits), "{hits}");
        assert!(!source.happens(0.0) && source.happens(1.0));
        let most = Duration::from_millis(3);
        assert!((0..1_000).all(|_| source.up_to(most) <= most));
    }
}
