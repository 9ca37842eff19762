//! Status of a node and its group, and watches of it.

mod quorum;
mod source;
mod watch;

use std::{collections::BTreeSet, time::Duration};

use rivven_types::{NodeId, explain};

pub use self::watch::{RaftWatch, StatusChange, StatusUpdate};
pub(crate) use self::{
    quorum::{TOLERANCE, tolerance},
    source::{Metrics, StatusSource},
};

/// Role of a node in its group (Raft, section 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Accepts proposals and replicates them.
    Leader,
    /// Follows a leader and votes. Also a leader without a quorum, see [`RaftStatus::leader`].
    Follower,
    /// Stands for election.
    Candidate,
    /// Receives the log without voting. Also a node that is not a member of a group yet.
    Learner,
    /// Takes no part at present; [`RaftStatus::suspended`] says why.
    Suspended,
    /// Was shut down, or failed; [`RaftStatus::stopped`] says why.
    Stopped,
}

impl Role {
    /// Name in the status JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Suspended => "suspended",
            Self::Stopped => "stopped",
        }
    }
}

/// Status of a node and its group, as this node sees it. After a change, nodes see different values for a while.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct RaftStatus {
    /// Id of this node.
    pub node_id: NodeId,
    /// Role of this node.
    pub role: Role,
    /// Current term of this node.
    pub term: u64,
    /// Leader that this node follows; its own id if it leads.
    ///
    /// A leader reports `None` if no quorum has confirmed it for the shortest
    /// [`RaftConfig::election_timeout_ms`](crate::RaftConfig::election_timeout_ms), because another node may lead
    /// by then, and reports itself again once a quorum does. Other members report `None` while
    /// [`Self::no_quorum`] is set.
    pub leader: Option<NodeId>,
    /// Reason why no known leader has a quorum. Meanwhile writes and linearizable reads fail.
    ///
    /// Set from the start of a member until it hears of a quorum, and after a quorum was silent for 2.5 s. With an
    /// election timeout that ends above 1.5 s, that time is 1.6 to 2 times its end. An ordinary election takes less
    /// time, so it does not set this field.
    #[serde(default)]
    pub no_quorum: Option<String>,
    /// Last index known to be committed. A node that was away learns it before it receives the entries.
    pub commit_index: Option<u64>,
    /// Last index applied to the state machine.
    pub applied_index: Option<u64>,
    /// Last index in the log.
    pub last_log_index: Option<u64>,
    /// Last index covered by a snapshot.
    pub snapshot_index: Option<u64>,
    /// Voters of the newest membership in the log.
    pub voters: BTreeSet<NodeId>,
    /// Members that receive the log without voting.
    pub learners: BTreeSet<NodeId>,
    /// True if the node has ever been a member: its log or snapshot has a membership.
    pub initialized: bool,
    /// Reason why the node takes no part at present: its disk is full. It resumes by itself once the disk has
    /// space.
    pub suspended: Option<String>,
    /// Reason why the newest snapshot could not be written. The log grows meanwhile, and the node retries by
    /// itself.
    pub snapshot_failure: Option<String>,
    /// Difference between this replica and others, if there is any; see [`Digest`](crate::monitoring::Digest). Compared every
    /// 10 s. A node that differs from a majority of the voters stops; this field warns earlier, and also of other
    /// differences.
    pub divergence: Option<String>,
    /// Reason why the node neither votes nor stands for election: its log was damaged, and the leader has not sent all
    /// entries again yet. It ends by itself while the other voters have a quorum. Until then the group survives one
    /// failure less.
    #[serde(default)]
    pub refilling: Option<String>,
    /// True if the node has stopped because it was removed from the group.
    pub removed: bool,
    /// True if the node has stopped because its leader lacks committed entries. Its log may be their last copy, so do not
    /// replace its data directory.
    #[serde(default)]
    pub keeps_entries: bool,
    /// Reason why the node has stopped.
    pub stopped: Option<String>,
}

/// Role, term and leader of a node. See [`RaftWatch::leadership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// Role of this node.
    pub role: Role,
    /// Current term.
    pub term: u64,
    /// Leader that this node follows; its own id if it leads.
    pub leader: Option<NodeId>,
}

/// Error of waiting for a leader: none was found in time.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub struct NoLeader {
    /// Id of the node that waited.
    pub node: NodeId,
    /// Time waited.
    pub waited: Duration,
}

explain! {
    impl NoLeader -> &'static str {
        Self { node, waited } => NO_LEADER("node {node} saw no leader within {waited:?}")
            remedy("a quorum of voters must run and reach each other"),
    }
}
