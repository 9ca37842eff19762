//! Watches of keys: their start, updates and errors.

pub mod wire;

use rivven_kv::{KvEntry, KvEvent, KvReadError, MAX_HISTORY_BYTES, MAX_HISTORY_EVENTS, Refusal};
use rivven_types::explain;

use crate::ReadError;

/// Maximum number of keys in one part of a [`KvUpdate::Snapshot`].
pub const SNAPSHOT_KEYS: usize = 1_000;

/// Starting point of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchFrom {
    /// Start with a snapshot of the current keys, followed by later changes.
    Current,
    /// Start with the changes of this revision. To resume, use the revision after the last one received.
    ///
    /// Revisions begin at 1, so 0 and 1 both ask for all changes.
    Revision(u64),
}

/// Update delivered by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KvUpdate {
    /// Part of a snapshot: keys as of `revision`, sorted. Changes of later revisions follow the last part.
    Snapshot {
        /// Revision of the snapshot, equal in all parts.
        revision: u64,
        /// Keys and their entries.
        entries: Vec<(String, KvEntry)>,
        /// Whether this is the last part.
        last: bool,
    },
    /// Changes. The changes of one revision are never split.
    Changes {
        /// At least one change.
        events: Vec<KvEvent>,
    },
}

/// Reason why a watch ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KvWatchError {
    /// The next changes are no longer in the history: the reader was too slow, or this node installed a newer
    /// snapshot. A slow reader can also get this error between two parts of a [`KvUpdate::Snapshot`]; it must then
    /// discard the earlier parts. Start again with [`WatchFrom::Current`].
    Compacted {
        /// Oldest readable revision. Later changes can be watched.
        oldest: u64,
    },
    /// The node has stopped. Continue on another node, from the revision after the last one received.
    Stopped,
    /// Changes may be committed that the watch does not receive: its node has had no quorum for about 6 s, or has
    /// applied none of the waiting committed entries for 3 s, or a client has found no node with a quorum in time. Call
    /// again to resume at the same position, or continue on another node.
    Lost {
        /// State of the node, or of those that a client has asked.
        cause: String,
    },
    /// A client's watch was refused, because of the role in its certificate, or because the nodes have another
    /// history (`other-founding`).
    Refused(Refusal),
}

explain! {
    impl KvWatchError -> &str {
        Self::Compacted { oldest } => COMPACTED("the history before revision {oldest} is compacted")
            remedy(
                "watch again from the current state (the history has fixed limits of {MAX_HISTORY_EVENTS} \
                 changes and {} MiB)",
                MAX_HISTORY_BYTES >> 20,
            ),
        Self::Stopped => STOPPED("the node has stopped") remedy("continue the watch on another node"),
        Self::Lost { cause } => WATCH_LOST("the watch receives no changes: {cause}")
            remedy("call it again to resume"),
        Self::Refused(refusal) => from(refusal, "the watch was refused: "),
    }
}

impl From<ReadError> for KvWatchError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Revision(KvReadError::Compacted { oldest }) => Self::Compacted { oldest },
            ReadError::Refused(refusal) => Self::Refused(refusal),
            ReadError::OtherFounding { .. } => Self::Refused(Refusal::new(error.code(), error.to_string())),
            error => Self::Lost {
                cause: error.to_string(),
            },
        }
    }
}
