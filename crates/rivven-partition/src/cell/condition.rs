//! Condition of replicas as their own nodes report it: [`ReplicaCommand`], and what the state keeps of it.
//!
//! Exists from level 6 of the feature `rivven` on.

use serde::{Deserialize, Serialize};

use crate::{LeaderEpoch, Start, TopicId, cell::Replica, ids::position::Position};

/// Report of a node about its own replicas, for
/// [`PartitionState::apply_replicas`](crate::PartitionState::apply_replicas).
///
/// Lists are ascending by topic and partition, with at most [`MAX_CHANGES_PER_COMMAND`](crate::MAX_CHANGES_PER_COMMAND)
/// entries. An entry whose partition is gone, has no replica on the node or has another leader epoch is skipped, so
/// that it does not delay the others. Variants and fields are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReplicaCommand {
    /// Records that the node may have lost data before `start`. Its replicas that are recorded under an earlier start
    /// become [unverified](crate::Partition::unverified). Must precede the registration; repeated for further
    /// positions.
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
    /// Ends the failure of replicas, and with it the leader epoch: a leader must not admit a replica because of data
    /// that it copied before the failure.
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
    /// Records that unverified replicas [lack](crate::Partition::lacking) data that they had. Follows
    /// [`Self::Crashed`], and precedes the registration. Needs level 7.
    Lacks {
        /// Start that the crash was recorded for; refused otherwise.
        start: Start,
        /// Topic, partition, and the position up to which the node knows that data was acknowledged.
        positions: Vec<(TopicId, u32, Position)>,
    },
    /// Like [`Self::Fail`] for replicas whose data is intact, which are then
    /// [suspended](crate::Partition::suspended). Has no effect on a replica that has failed already. Needs level 10.
    Suspend {
        /// Process that holds the replicas and no longer acts as their leader; refused if the node has restarted.
        start: Start,
        /// Time of the failure, in milliseconds of the proposer's wall clock.
        at_ms: u64,
        /// Topic, partition and current leader epoch.
        replicas: Vec<(TopicId, u32, LeaderEpoch)>,
    },
}

impl ReplicaCommand {
    /// Level of the feature `rivven` that must be finalised before any of these commands is proposed.
    pub const LEVEL: u32 = 6;

    /// Level of the feature `rivven` that this command needs.
    #[must_use]
    pub const fn level(&self) -> u32 {
        match self {
            Self::Crashed { .. } | Self::Fail { .. } | Self::Repaired { .. } | Self::Resign { .. } => {
                Self::LEVEL
            }
            Self::Lacks { .. } => 7,
            Self::Suspend { .. } => rivven_settings::MAJORITY_LEVEL,
        }
    }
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

/// Last failure of a replica while it was the leader, of any partition of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedLead {
    /// Node under the start that has failed.
    pub(crate) by: Replica,
    pub(crate) at_ms: u64,
}
