//! Digest of all applied entries and their responses, for the comparison of replicas.

use std::{collections::VecDeque, fmt};

use xxhash_rust::xxh3::Xxh3;

/// Distance in log entries between two digests that are kept for comparison.
const KEEP_EVERY: u64 = 1_024;

/// Number of digests kept for comparison. They cover the last 65,536 entries.
const KEPT: usize = 64;

/// Hash of everything that a replica has applied up to a log index, and of its responses.
///
/// Two replicas with the same digest at the same index have applied the same entries with the same result.
/// The digest detects faults of disks, memory and software, not forgery: the hash (XXH3, 128 bits) is not
/// cryptographic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Digest {
    /// Index of the last included log entry.
    pub index: u64,
    /// Hash value.
    pub value: u128,
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x} at {}", self.value, self.index)
    }
}

/// Running digest, and earlier ones for comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DigestChain {
    last: Option<Digest>,
    /// Digests at multiples of [`KEEP_EVERY`], oldest first.
    kept: VecDeque<Digest>,
}

impl DigestChain {
    /// Adds a log entry: its term and index, the command and the response.
    ///
    /// The hash covers the previous hash, term, index, kind, length of the command, command and response. The
    /// fixed-size fields and the length make the encoding unambiguous.
    pub fn add(&mut self, term: u64, index: u64, kind: &[u8; 3], command: &[u8], answer: &[u8]) {
        let mut hash = Xxh3::new();
        hash.update(&self.last.map_or(0, |last| last.value).to_le_bytes());
        hash.update(&term.to_le_bytes());
        hash.update(&index.to_le_bytes());
        hash.update(kind);
        hash.update(&(command.len() as u64).to_le_bytes());
        hash.update(command);
        hash.update(answer);
        let value = hash.digest128();
        let digest = Digest { index, value };
        self.last = Some(digest);
        if index.is_multiple_of(KEEP_EVERY) {
            self.keep(digest);
        }
    }

    pub const fn last(&self) -> Option<Digest> {
        self.last
    }

    /// Returns the digest at `index` if it is kept.
    pub fn at(&self, index: u64) -> Option<Digest> {
        let mut known = self.kept.iter().copied().chain(self.last);
        known.find(|digest| digest.index == index)
    }

    /// Returns the newest kept digest up to index `upto`.
    pub fn kept_upto(&self, upto: u64) -> Option<Digest> {
        self.kept
            .iter()
            .rev()
            .find(|digest| digest.index <= upto)
            .copied()
    }

    pub(crate) fn kept(&self) -> impl ExactSizeIterator<Item = Digest> {
        self.kept.iter().copied()
    }

    pub(crate) const fn starting_at(last: Option<Digest>) -> Self {
        let kept = VecDeque::new();
        Self { last, kept }
    }

    pub(crate) fn keep(&mut self, digest: Digest) {
        if self.kept.len() == KEPT {
            self.kept.pop_front();
        }
        self.kept.push_back(digest);
    }
}
