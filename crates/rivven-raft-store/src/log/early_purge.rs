//! [`EarlyPurge`]: decides which entries of the journal need no copy in redb.
//!
//! A checkpoint moves the oldest frames. If a newer frame has purged their entries, copying them would be wasted. So the
//! checkpoint applies that purge to redb first, ahead of its place in the journal, and leaves out all that it covers.
//! The purge is durable by then, so a replay of the remaining frames ends with the same log as without this.
//!
//! A purge never overtakes a truncation. Otherwise redb would have the purged id of one leader, followed by entries of
//! an earlier leader, and a salvage would keep them.

/// Removal of the oldest entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Purge {
    /// Index of the last purged entry.
    pub(super) upto: u64,
    /// Record of its id.
    pub(super) record: Vec<u8>,
}

/// Purge that a checkpoint applies ahead of its frames, and the entries that it therefore skips.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Purged {
    /// Purge to apply first.
    pub(super) first: Option<Purge>,
    /// Index up to which redb is then purged. The frames' entries and purges up to it are left out.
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
    /// Number of frames that must be in redb with it, or before it.
    needs: u64,
}

impl EarlyPurge {
    /// Notes a durable batch, with which the journal has had `frames` frames.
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
