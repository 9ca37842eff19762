//! Condition of replicas as their own nodes report it: [`ReplicaCommand`], and what the state keeps of it.
//!
//! Exists from level 6 of the feature `rivven` on.

use serde::{Deserialize, Serialize};

use crate::{LeaderEpoch, Start, TopicId, cell::Replica};

/// End of the data that a replica has stored. Of two replicas, the one with the greater position has all acknowledged
/// data that the other has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Position {
    /// Epoch of the leader that accepted the last record; not that of a later leader that only copied it.
    pub epoch: LeaderEpoch,
    /// Offset after the last record, in any unit that all replicas share.
    pub offset: u64,
}

impl Position {
    /// Position of a replica without data.
    pub const EMPTY: Self = Self::new(LeaderEpoch(0), 0);

    /// Position at `offset`, after a record that was accepted in `epoch`.
    #[must_use]
    pub const fn new(epoch: LeaderEpoch, offset: u64) -> Self {
        Self { epoch, offset }
    }
}

/// Report of a node about its own replicas, for [`PartitionState::apply_replicas`](crate::PartitionState::apply_replicas).
///
/// Lists are ascending by topic and partition, with at most [`MAX_CHANGES_PER_COMMAND`](crate::MAX_CHANGES_PER_COMMAND)
/// entries. An entry whose partition is gone, has no replica on the node or has another leader epoch is skipped, so that it
/// does not delay the others. Variants and fields are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReplicaCommand {
    /// Records that the node may have lost data before `start`. Its replicas that are recorded under an earlier start
    /// become [unverified](crate::Partition::unverified). Must precede the registration; repeated for further positions.
    Crashed {
        /// First start after the crash; refused if it or a later one is registered.
        start: Start,
        /// Positions of its replicas, of which those that no command lists are empty. `None` if they are unknown.
        positions: Option<Vec<(TopicId, u32, Position)>>,
    },
    /// Marks replicas as [failed](crate::Partition::failed) until they are repaired or their node restarts.
    Fail {
        /// Process that holds the replicas and no longer acts as their leader; refused if the node has restarted.
        start: Start,
        /// Time of the failure, in milliseconds of the proposer's wall clock.
        at_ms: u64,
        /// Topic, partition and current leader epoch.
        replicas: Vec<(TopicId, u32, LeaderEpoch)>,
    },
    /// Ends the failure of replicas, and with it the leader epoch: a leader must not admit a replica because of data that
    /// it copied before the failure.
    Repaired {
        /// Process that holds the replicas; refused if the node has restarted.
        start: Start,
        /// Topic, partition and current leader epoch.
        replicas: Vec<(TopicId, u32, LeaderEpoch)>,
    },
    /// Releases leaderships without a request of the controller. The replicas stay in sync.
    Resign {
        /// Leader, which no longer acts; refused if the node has restarted.
        start: Start,
        /// Topic, partition and ending leader epoch.
        replicas: Vec<(TopicId, u32, LeaderEpoch)>,
    },
}

impl ReplicaCommand {
    /// Level of the feature `rivven` that must be finalised before a command is proposed.
    pub const LEVEL: u32 = 6;
}

/// Last crash of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Crash {
    /// First start after the crash.
    pub(crate) restart: Replica,
    /// Whether the node reported positions.
    pub(crate) has_positions: bool,
}

impl Crash {
    /// Whether a replica of this node was last in sync before the crash.
    pub(crate) const fn affects(self, replica: Replica) -> bool {
        replica.instance == self.restart.instance && replica.boot < self.restart.boot
    }
}

/// Statement of one start of a node about its replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) by: Replica,
    pub(crate) condition: Condition,
}

/// Content of a [`Mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// Position after a crash. Holds while the replica is unverified, until the next crash.
    Stored(Position),
    /// Holds until the repair, or until the node restarts.
    Failed { at_ms: u64 },
    /// Other replicas are preferred as leaders. Holds until this one leads again, or until the node restarts.
    Resigned,
}
