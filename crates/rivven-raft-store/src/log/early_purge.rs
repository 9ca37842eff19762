//! [`EarlyPurge`]: decides which log entries a checkpoint need not copy from the journal to redb.
//!
//! A checkpoint moves the oldest frames of the journal to redb. If a newer frame has already purged the entries of
//! those frames, copying the entries would be wasted work. The checkpoint therefore applies the newer purge to redb
//! first, out of journal order, and skips all entries that the purge covers.
//!
//! This is safe because the purge is already durable in the journal. Replaying the remaining frames gives the same log
//! as it would without the early purge.
//!
//! If a truncation precedes the purge in the journal, the purge waits for a checkpoint that includes the truncation.
//! Otherwise redb would record the purge of a newer leader, and still hold the entries of an earlier leader that the
//! truncation removes. If the log then had to be salvaged, those removed entries would come back.

/// Removal of the oldest entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Purge {
    /// Index of the last purged entry.
    pub(super) upto: u64,
    /// Encoded log id of the last purged entry.
    pub(super) record: Vec<u8>,
}

/// Plan for one checkpoint: the purge to apply before the journal frames are copied to redb, and the entries that need
/// not be copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Purged {
    /// Purge that the checkpoint applies to redb before it copies the journal frames.
    pub(super) first: Option<Purge>,
    /// Highest index that an early purge has removed from redb, including the purge in `first`. The checkpoint skips
    /// the journal's entries and purges up to this index.
    pub(super) upto: Option<u64>,
}

/// Decides whether a checkpoint may apply the journal's newest purge to redb ahead of the older frames. A purge must
/// not overtake a truncation, so this type tracks both.
#[derive(Debug, Default)]
pub(super) struct EarlyPurge {
    /// Position of the newest truncation in the journal: the number of frames up to and including that truncation.
    truncated: u64,
    /// Newest purge in the journal, while it waits for a checkpoint that may apply it to redb early.
    waiting: Option<Waiting>,
    /// Index of the last entry that a checkpoint has purged early, ahead of the journal's order. `None` before the
    /// first such purge.
    taken: Option<u64>,
}

#[derive(Debug)]
struct Waiting {
    purge: Purge,
    /// Position in the journal, counted in frames, of the last truncation before this purge. The purge must not reach
    /// redb before that truncation. A checkpoint may therefore apply the purge only if it copies the journal at least
    /// up to this position.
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

    /// Decides which purge the next checkpoint applies early, that is, ahead of its place in the journal. `frames` is
    /// the total number of journal frames that will have been copied to redb when that checkpoint ends.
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
