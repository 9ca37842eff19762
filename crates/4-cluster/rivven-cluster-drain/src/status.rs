//! [`DrainStatus`]: what a stop of a node would interrupt.

use std::fmt;

use rivven_partition::NodeStatus;
use rivven_types::NodeId;

/// Progress of draining a node. From `Cluster::drain`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrainStatus {
    /// Node id.
    pub node: NodeId,
    /// Status of the node.
    pub status: NodeStatus,
    /// Number of partitions that the node leads.
    pub leaders: u64,
    /// Reasons why stopping the node would interrupt something.
    pub blockers: Vec<DrainBlocker>,
}

impl DrainStatus {
    /// Whether the node can be stopped and nothing would lose its leader or its quorum.
    #[must_use]
    pub const fn is_safe_to_stop(&self) -> bool {
        self.blockers.is_empty()
    }
}

/// Interruption that a stop of a node would cause.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DrainBlocker {
    /// The node was resumed or has restarted since.
    Resumed,
    /// The node still leads partitions that others are about to lead.
    Leaders {
        /// Number of partitions.
        partitions: u64,
    },
    /// The node leads partitions that no other node can lead now.
    NoOtherLeader {
        /// Number of partitions.
        partitions: u64,
        /// One of them.
        example: String,
    },
    /// Partitions would accept no writes, because fewer replicas than `min-in-sync-replicas` would be in sync.
    BelowMinimum {
        /// Number of partitions.
        partitions: u64,
        /// One of them.
        example: String,
    },
    /// Jobs of `Cluster::singleton` have not ended on the node yet.
    Singletons {
        /// Number of jobs.
        jobs: usize,
    },
    /// The node leads Raft.
    RaftLeader {
        /// Whether another voter can take over.
        replaceable: bool,
    },
    /// Too few voters would be left for a quorum.
    Quorum {
        /// Voters that would be left, are neither drained nor sick, and have nearly the complete log.
        left: usize,
        /// Votes needed for a quorum.
        needed: usize,
    },
    /// No Raft leader answers.
    NoLeader {
        /// Reason.
        cause: String,
    },
    /// Another node that the quorum or a partition would need is drained too.
    OtherDrained {
        /// Id of the other node.
        node: NodeId,
    },
    /// Another node that the quorum or a partition would need is sick, or does not answer.
    OtherImpaired {
        /// Id of the other node.
        node: NodeId,
    },
    /// The node leads Raft, and no other voter reaches as many nodes.
    LinksCut,
    /// The node leads the Raft group of a state of `rivven-state`.
    StateLeader {
        /// Name of the state.
        name: String,
    },
    /// The node has not finished its calls and other work, or has not handed over its shards and services.
    Work {
        /// Names of that work.
        names: Vec<String>,
    },
}

impl DrainBlocker {
    /// Stable name in kebab case.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Resumed => "resumed",
            Self::Leaders { .. } => "leaders",
            Self::NoOtherLeader { .. } => "no-other-leader",
            Self::BelowMinimum { .. } => "below-minimum",
            Self::Singletons { .. } => "singletons",
            Self::RaftLeader { .. } => "raft-leader",
            Self::Quorum { .. } => "quorum",
            Self::NoLeader { .. } => "no-leader",
            Self::OtherDrained { .. } => "other-drained",
            Self::OtherImpaired { .. } => "other-impaired",
            Self::LinksCut => "links-cut",
            Self::StateLeader { .. } => "state-leader",
            Self::Work { .. } => "work",
        }
    }
}

impl fmt::Display for DrainBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resumed => f.write_str("the node was resumed or has restarted, and takes leaders again"),
            Self::Leaders { partitions } => {
                write!(f, "leaders of {partitions} partitions are moving to other nodes")
            }
            Self::NoOtherLeader { partitions, example } => write!(
                f,
                "no other node can lead {partitions} partitions, such as {example}: start or resume the nodes of \
                 their other replicas, or wait until these are in sync. A node without a data plane fills no replica: \
                 if `rivven-node status` shows `no-data-plane` for this one, stop it now, and start it with one"
            ),
            Self::BelowMinimum { partitions, example } => write!(
                f,
                "{partitions} partitions, such as {example}, would accept no writes: wait until more of their \
                 replicas are in sync"
            ),
            Self::Singletons { jobs } => write!(f, "{jobs} singleton jobs are ending there"),
            Self::RaftLeader { replaceable: true } => {
                f.write_str("Raft leadership is moving to another voter")
            }
            Self::RaftLeader { replaceable: false } => f.write_str(
                "the node leads Raft, and no other voter can take over: start or resume another one",
            ),
            Self::Quorum { left, needed } => write!(
                f,
                "{left} voters would be left, and nothing can be written without {needed}: start the others, or wait \
                 until they have caught up"
            ),
            Self::NoLeader { cause } => write!(f, "no Raft leader answers: {cause}"),
            Self::OtherDrained { node } => write!(
                f,
                "node {node} is drained too, so it counts as stopped: restart it first, or run `rivven-node node resume \
                 {node}`"
            ),
            Self::OtherImpaired { node } => write!(
                f,
                "node {node} is sick or does not answer: `rivven-node status` names the cause"
            ),
            Self::StateLeader { name } => write!(f, "leadership of state {name} is moving to another voter"),
            Self::Work { names } => write!(f, "the node is finishing its work: {}", names.join("; ")),
            Self::LinksCut => f.write_str(
                "the node leads Raft, and no other voter reaches as many nodes: repair the links that `rivven-node \
                 status` names",
            ),
        }
    }
}
