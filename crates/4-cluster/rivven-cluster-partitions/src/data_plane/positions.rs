//! Call that asks a node for the end position of its replica, so that an unclean election can choose the replica with
//! the most data.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster_client::WriteError;
use rivven_partition::{NodeStatus, PartitionError, Position};
use rivven_transport::{CallCtx, Router, methods};
use rivven_types::NodeId;

use super::PlaneHost;
use crate::{Extent, PartitionManager, duty::PartitionKey};

/// Timeout of the call that asks a node for the position of its replica.
const TIMEOUT: Duration = Duration::from_secs(2);

methods! {
    /// Returns the end position of the receiver's replica, or `None` if the receiver's data plane does not report it.
    AskPosition = 0x0250, "cluster.position", Control, 32 => 32, PartitionKey => Option<Position>;
}

impl PlaneHost {
    /// Positions up to which this node's replica of the partition `key` has data. Returns `None` if the data plane does
    /// not report them.
    pub fn extent(&self, key: PartitionKey) -> Option<Extent> {
        self.restart.is_recorded().then(|| self.plane.extent(key))?
    }

    /// Answers the calls for the positions of replicas.
    pub fn serve(self: &Arc<Self>, router: &Router) {
        router.serve(AskPosition, self, async |host, key| {
            Ok(host.extent(key).map(|extent| extent.end))
        });
    }
}

impl PartitionManager {
    /// Asks the running replicas of a partition where their data ends. In an [unclean election](Self::elect_unclean),
    /// choosing the replica with the greatest position loses the least data.
    ///
    /// A node is left out if it is down, or if it does not answer within 2 s. It is also left out if its data plane
    /// does not implement `DataPlane::extent`.
    ///
    /// # Errors
    /// [`WriteError`]: the partition does not exist, or this node does not run.
    pub async fn positions(
        &self,
        topic: &str,
        partition: u32,
    ) -> Result<BTreeMap<NodeId, Position>, WriteError> {
        let context = self.context()?;
        let map = self.assignments();
        let unknown = WriteError::Partition;
        let topic = map.topic(topic).ok_or(unknown(PartitionError::UnknownTopic))?.id;
        let found = map.partition_of(topic, partition);
        let found = found.ok_or(unknown(PartitionError::UnknownPartition { topic, partition }))?;
        let runs = |node: &NodeId| {
            map.node(*node)
                .is_some_and(|node| !matches!(node.status, NodeStatus::Down | NodeStatus::Removed))
        };
        let transport = &context.transport;
        let key = &(topic, partition);
        let calls = found.replicas().filter(runs).map(|node| async move {
            let position = transport.call::<AskPosition>(node, key, CallCtx::timeout(TIMEOUT));
            Some((node, position.await.ok()??))
        });
        Ok(join_all(calls).await.into_iter().flatten().collect())
    }
}
