//! [`Sizes`] and [`Values`], which are drawn from a seed, so that nothing can be tuned to one input.

use std::fmt;

use bytes::Bytes;
use rand_pcg::{
    Pcg64,
    rand_core::{Rng as _, SeedableRng as _},
};

/// Number of different values of one load.
const VALUES: usize = 1_024;

const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// Sizes of a run. Each is within a tenth of the round number by which the table names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sizes {
    /// Part of all names of keys, locks and topics.
    pub(super) tag: String,
    /// Bytes of an ordinary value, of one of "100 kB", and of one of "1 MB".
    pub(super) value: usize,
    pub(super) large_value: usize,
    pub(super) huge_value: usize,
    /// Bytes of a record of "100 B", and of one of "1 kB".
    pub(super) small_record: usize,
    pub(super) record: usize,
    /// Keys that puts and reads use in turn.
    pub(super) keys: usize,
    /// Keys of a short listing, and puts of a long transaction.
    pub(super) hundred: usize,
    /// Keys or records of a bulk request.
    pub(super) many: usize,
    pub(super) callers: usize,
    pub(super) contenders: usize,
    pub(super) watchers: usize,
    pub(super) partitions: u32,
}

/// Values of one length, made of letters and digits. They share their memory.
#[derive(Clone, Debug)]
pub(super) struct Values {
    pool: Bytes,
    bytes: usize,
}

impl Sizes {
    /// With `is_quick`, the sizes that take long are far smaller than their names say.
    pub(super) fn draw(seed: u64, is_quick: bool) -> Self {
        let mut random = Pcg64::seed_from_u64(seed);
        let mut about = |size: usize| size - size / 10 + below(&mut random, size / 5 + 1);
        let tag_length = about(10);
        Self {
            value: about(256),
            large_value: about(100_000),
            // ZooKeeper refuses 1 MiB.
            huge_value: about(1_000_000).min(1_000_000),
            small_record: about(100),
            record: about(1_000),
            keys: about(if is_quick { 200 } else { 1_000 }),
            hundred: about(100),
            many: about(if is_quick { 2_000 } else { 100_000 }),
            callers: about(64),
            contenders: about(16),
            watchers: about(if is_quick { 10 } else { 200 }),
            partitions: u32::try_from(about(if is_quick { 4 } else { 100 })).unwrap_or(1),
            tag: Values::new(seed, tag_length).text(0),
        }
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            value,
            large_value,
            huge_value,
            small_record,
            record,
            keys,
            hundred,
            many,
            callers,
            contenders,
            watchers,
            partitions,
            tag: _,
        } = self;
        write!(
            f,
            "values of {value}, {large_value} and {huge_value} B in {keys} keys; records of {small_record} and {record} B; \
             bulks of {hundred} and {many}; {callers} callers, {contenders} contenders, {watchers} watchers, \
             {partitions} partitions"
        )
    }
}

impl Values {
    pub(super) fn new(seed: u64, bytes: usize) -> Self {
        let mut random = Pcg64::seed_from_u64(seed);
        let letters = (0..bytes + VALUES).filter_map(|_| LETTERS.get(below(&mut random, LETTERS.len())));
        Self {
            pool: Vec::from_iter(letters.copied()).into(),
            bytes,
        }
    }

    pub(super) fn get(&self, number: usize) -> Bytes {
        let start = number % VALUES;
        self.pool.slice(start..start + self.bytes)
    }

    pub(super) fn text(&self, number: usize) -> String {
        String::from_utf8_lossy(&self.get(number)).into_owned()
    }
}

fn below(random: &mut Pcg64, end: usize) -> usize {
    random.next_u32() as usize % end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_sizes_that_every_peer_accepts() {
        assert_eq!(Sizes::draw(1, false), Sizes::draw(1, false));
        assert_ne!(Sizes::draw(1, false), Sizes::draw(2, false));
        for seed in 0..200 {
            let sizes = Sizes::draw(seed, seed % 2 == 0);
            assert!((900_000..=1_000_000).contains(&sizes.huge_value), "{sizes}");
            assert!(sizes.hundred <= 110 && sizes.hundred < sizes.keys, "{sizes}");
        }
    }
}
