//! Leader of a partition, and the reasons why there is none or why it must not act.

use rivven_partition::LeaderEpoch;
use rivven_transport::Rejection;
use rivven_types::{Explain as _, NodeId, explain};

/// Leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLeader {
    /// Node id.
    pub node: NodeId,
    /// Fencing token of this leadership: higher than that of every earlier leader.
    pub epoch: LeaderEpoch,
}

/// Reason why a partition has no known leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaderError {
    /// The topic does not exist, or this node does not know it yet. Create it, or wait.
    UnknownTopic {
        /// Topic name.
        topic: String,
    },
    /// The topic has fewer partitions.
    UnknownPartition {
        /// Topic name.
        topic: String,
        /// Requested partition.
        partition: u32,
        /// Number of partitions.
        partitions: u32,
    },
    /// No node answered the client.
    NoAnswer {
        /// Error of the last attempt.
        cause: String,
    },
    /// No in-sync replica is alive. Wait until one returns.
    Leaderless {
        /// Topic name.
        topic: String,
        /// Partition number.
        partition: u32,
    },
    /// The client holds watches of as many topics as it can follow. Drop some, or use another client.
    TooManyWatchedTopics {
        /// Maximum number of topics.
        limit: usize,
    },
}

explain! {
    impl LeaderError -> &'static str {
        Self::UnknownTopic { topic } => UNKNOWN_TOPIC("there is no topic `{topic}` here")
            remedy("create it, or wait until this node has heard of it"),
        Self::UnknownPartition { topic, partition, partitions } => UNKNOWN_PARTITION(
                "topic `{topic}` has {partitions} partitions, so there is no partition {partition}",
            ),
        Self::NoAnswer { cause } => NO_NODE_ANSWERED("no node answered: {cause}"),
        Self::Leaderless { topic, partition } => LEADERLESS(
                "partition {partition} of `{topic}` has no leader until one of its in-sync replicas is \
                 back",
            ),
        Self::TooManyWatchedTopics { limit } =>
            TOO_MANY_WATCHED_TOPICS("this client already watches {limit} topics, a fixed limit")
            remedy("drop some watches, or use another client"),
    }
}

/// Reason why a leader must not act, or not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lapsed {
    /// `Lead::ready` was not called. Open the partition, then call it.
    NotOpen,
    /// No quorum has confirmed the leadership recently: this node is cut off, was suspended, or was elected just now.
    /// Acknowledge nothing. Continue if the leadership is confirmed again.
    Unconfirmed,
    /// An in-sync replica lacks the write. Wait until it has it, or report the replicas that do.
    NotReplicated,
    /// Fewer replicas are in sync than `min-in-sync-replicas` requires. Acknowledge nothing until more have caught up.
    TooFewInSync,
    /// Another node leads, or the topic was deleted. Stop permanently; the next duty tells what to do.
    Superseded,
    /// This process released the partition. Stop permanently.
    Released,
    /// This node has stopped.
    Stopped,
    /// The replica on this node has failed. Stop permanently; after a repair it gets a new duty.
    Failed,
}

explain! {
    impl Lapsed -> &'static str {
        Self::NotOpen => NOT_OPEN("the partition is not open yet") remedy("open it, then call `ready`"),
        Self::Unconfirmed => LEADERSHIP_UNCONFIRMED("no quorum has confirmed the leadership recently")
            remedy("acknowledge nothing until one does"),
        Self::NotReplicated => NOT_REPLICATED("an in-sync replica lacks the write")
            remedy("wait for it, or report the replicas in sync without it"),
        Self::TooFewInSync =>
            TOO_FEW_IN_SYNC("fewer replicas are in sync than `min-in-sync-replicas` requires")
            remedy("wait until more have caught up"),
        Self::Superseded => LEADERSHIP_SUPERSEDED("the leadership has ended")
            remedy("stop, and carry out the next duty"),
        Self::Released => LEADERSHIP_RELEASED("this process released the partition"),
        Self::Stopped => NODE_STOPPED("this node has stopped"),
        Self::Failed => REPLICA_FAILED("the replica on this node has failed") remedy("ask the next leader"),
    }
}

/// For handlers that may only act as a leader. Like any error of a program's handler, it has an unknown outcome.
impl From<Lapsed> for Rejection {
    fn from(lapsed: Lapsed) -> Self {
        lapsed.explain().into()
    }
}
