//! Call that asks a node where its replica ends, so that an unclean election can go by position.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster_client::WriteError;
use rivven_partition::{NodeStatus, PartitionError, Position};
use rivven_transport::{CallCtx, Router, methods};
use rivven_types::NodeId;

use super::PlaneHost;
use crate::{Extent, PartitionManager, duty::PartitionKey};

/// Time for which a node may answer.
const TIMEOUT: Duration = Duration::from_secs(2);

methods! {
    /// Returns the end of the receiver's replica, if its data plane tells it.
    AskPosition = 0x0250, "cluster.position", Control, 32 => 32, PartitionKey => Option<Position>;
}

impl PlaneHost {
    /// Data of the replica on this node, if its data plane tells it.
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
    /// Asks the running replicas of a partition where their data ends. The greatest position loses least in an
    /// [unclean election](Self::elect_unclean).
    ///
    /// A node is left out if it is down, does not answer within 2 s, or its data plane has no `DataPlane::extent`.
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
