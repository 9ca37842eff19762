//! [`NodeRequester`]: makes calls on behalf of a node. It looks up leaders in the node's own copy of the partition map.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use rivven_cluster_metadata::published::Published;
use rivven_partition::{PartitionMap, TopicId};
use rivven_transport::{CallCtx, CallError, Lifecycle, Method, TaskGroup, Transport};
use rivven_types::NodeId;

use crate::{Kv, LeaderError, PartitionLeader};

/// Values that a program shares, at most one of each type.
#[derive(Debug, Default)]
pub struct SharedValues(pub(super) Mutex<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>);

/// Handles through which a [`Requester`](super::Requester) uses the node that runs in the same process. Holding these
/// handles does not keep the node running.
pub struct NodeRequester {
    /// Id of the node.
    pub id: NodeId,
    /// Handle to the node's key-value map.
    pub kv: Kv,
    /// Cluster state that the node has applied.
    pub published: Arc<Published>,
    /// Group of all tasks of the node.
    pub tasks: TaskGroup,
    /// Phases of the node.
    pub lifecycle: Lifecycle,
    /// Values that the program shares among its handlers.
    pub shared: SharedValues,
    /// Returns the node's transport, or `None` once the node was dropped.
    pub transport: Box<dyn Fn() -> Option<Transport> + Send + Sync>,
}

impl fmt::Debug for NodeRequester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeRequester")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl NodeRequester {
    pub(super) async fn call<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        self.running_transport()?.call::<M>(to, request, ctx).await
    }

    pub(super) fn running_transport(&self) -> Result<Transport, CallError> {
        (self.transport)().ok_or_else(|| CallError::NotSent {
            cause: "this node has stopped".into(),
        })
    }

    pub(super) fn leader(&self, topic: &str, partition: u32) -> Result<PartitionLeader, LeaderError> {
        self.published
            .read(|state| leader_in(state.map(), topic, partition))
    }

    pub(super) fn topic_id(&self, topic: &str) -> Option<TopicId> {
        self.published.read(|state| Some(state.map().topic(topic)?.id))
    }

    pub(super) fn is_running(&self) -> bool {
        !self.tasks.is_aborted() && (self.transport)().is_some()
    }

    /// Waits until the leader of the partition differs from `known`.
    pub(super) async fn until_other(
        &self,
        topic: &str,
        partition: u32,
        known: &Result<PartitionLeader, LeaderError>,
    ) {
        let mut generations = self.published.subscribe();
        // The sender is part of `published`, so `changed` cannot fail.
        while self.leader(topic, partition) == *known && generations.changed().await.is_ok() {}
    }
}

/// Leader of a partition in `map`.
///
/// # Errors
/// The topic or partition does not exist, or has no leader.
pub fn leader_in(map: &PartitionMap, topic: &str, partition: u32) -> Result<PartitionLeader, LeaderError> {
    if let Some((node, epoch)) = map.leader(topic, partition) {
        return Ok(PartitionLeader { node, epoch });
    }
    let partitions = map.topic(topic).map(|known| known.partition_count());
    let topic = topic.to_owned();
    Err(match partitions {
        None => LeaderError::UnknownTopic { topic },
        Some(partitions) if partitions <= partition => LeaderError::UnknownPartition {
            topic,
            partition,
            partitions,
        },
        Some(_) => LeaderError::Leaderless { topic, partition },
    })
}
