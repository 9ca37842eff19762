//! [`EarlyPurge`]: decides which log entries a checkpoint need not copy from the journal to redb.
//!
//! A checkpoint moves the oldest frames of the journal to redb. If a newer frame has already purged the entries of
//! those frames, copying the entries would be wasted work. The checkpoint therefore applies the newer purge to redb
//! first, out of journal order, and skips all entries that the purge covers.
//!
//! This is safe because the purge is already durable in the journal. Replaying the remaining frames gives the same log
//! as it would without the early purge.
//!
//! A purge is never applied ahead of a truncation that precedes it in the journal. Otherwise redb would hold a last
//! purged id from one leader, followed by entries of an earlier leader. Salvaging the log would then keep those
//! truncated entries.

/// Removal of the oldest entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Purge {
    /// Index of the last purged entry.
    pub(super) upto: u64,
    /// Encoded log id of the last purged entry.
    pub(super) record: Vec<u8>,
}

/// Purge that a checkpoint applies before it copies its frames, and the entries that the checkpoint can therefore skip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Purged {
    /// Purge to apply first.
    pub(super) first: Option<Purge>,
    /// Index up to which redb is purged once `first` is applied. The checkpoint skips all entries and purges up to this
    /// index.
    pub(super) upto: Option<u64>,
}

/// Purges and truncations in the frames of a journal.
#[derive(Debug, Default)]
pub(super) struct EarlyPurge {
    /// Number of frames up to and including the newest truncation.
    truncated: u64,
    /// Newest purge, until a checkpoint takes it.
    waiting: Option<Waiting>,
    /// Index of the last purge that a checkpoint has taken.
    taken: Option<u64>,
}

#[derive(Debug)]
struct Waiting {
    purge: Purge,
    /// Number of journal frames that must reach redb before this purge, or in the same checkpoint. These frames include
    /// the last truncation before the purge.
    needs: u64,
}

impl EarlyPurge {
    /// Records the truncation and the purge of a batch that has become durable. `frames` is the total number of frames
    /// written to the journal, including this batch.
    pub(super) fn stored(&mut self, frames: u64, truncates: bool, purge: Option<Purge>) {
        if truncates {
            self.truncated = frames;
        }
        if let Some(purge) = purge {
            let needs = self.truncated;
            self.waiting = Some(Waiting { purge, needs });
        }
    }

    /// Plans a checkpoint after which redb has the first `frames` frames.
    pub(super) fn checkpoint(&mut self, frames: u64) -> Purged {
        let waiting = self.waiting.take_if(|waiting| waiting.needs <= frames);
        let first = waiting.map(|waiting| waiting.purge);
        if let Some(purge) = &first {
            self.taken = Some(purge.upto);
        }
        Purged {
            first,
            upto: self.taken,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn purge(upto: u64) -> Purge {
        Purge {
            upto,
            record: upto.to_le_bytes().into(),
        }
    }

    fn purged(first: Option<u64>, upto: u64) -> Purged {
        Purged {
            first: first.map(purge),
            upto: Some(upto),
        }
    }

    #[test]
    fn a_purge_is_applied_once_and_never_ahead_of_a_truncation() {
        let mut early = EarlyPurge::default();
        assert_eq!(early.checkpoint(0), Purged::default());
        early.stored(10, false, Some(purge(100)));
        early.stored(20, true, None);
        assert_eq!(early.checkpoint(1), purged(Some(100), 100));
        early.stored(30, false, Some(purge(200)));
        assert_eq!(early.checkpoint(19), purged(None, 100));
        assert_eq!(early.checkpoint(20), purged(Some(200), 200));
        assert_eq!(early.checkpoint(30), purged(None, 200));
    }
}
