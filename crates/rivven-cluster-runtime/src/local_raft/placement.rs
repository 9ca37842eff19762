//! Part of this node in the partition map, and the feature level that its changes need.

use std::time::Duration;

use rivven_cluster_client::WriteError;
use rivven_partition::{Node, NodeStatus, PartitionCommand, ReplicaCommand};
use rivven_raft::RIVVEN_FEATURE;
use rivven_transport_rpc::internal::unix_ms;

use super::LocalRaft;

impl LocalRaft {
    /// Reads the registration of this process, if it is registered.
    pub fn own_node<T>(&self, read: impl FnOnce(&Node) -> T) -> Option<T> {
        let local = &self.context.local;
        self.published.read(|state| {
            let node = state.map().node(local.node);
            let own = (local.instance, local.boot_epoch);
            node.filter(|node| (node.registration.instance, node.registration.boot_epoch) == own)
                .map(read)
        })
    }

    /// Whether this process is marked as draining.
    pub(crate) fn is_draining(&self) -> bool {
        self.own_node(|node| node.status == NodeStatus::Draining) == Some(true)
    }

    /// Marks this process as draining. The mark ends with the process in any case.
    ///
    /// # Errors
    /// [`WriteError`], which says whether the change may have been made.
    pub async fn mark_draining(&self, timeout: Duration) -> Result<(), WriteError> {
        let mark = PartitionCommand::SetNodeStatus {
            node: self.context.local.node,
            boot_epoch: self.context.local.boot_epoch,
            status: NodeStatus::Draining,
            at_ms: unix_ms(),
        };
        self.propose_partitions(mark, timeout).await.map(drop)
    }

    /// Whether this node knows that the feature level of [`ReplicaCommand`] is finalised.
    pub async fn records_replicas(&self) -> bool {
        self.has_level(ReplicaCommand::LEVEL).await
    }

    /// Whether the feature `rivven` is finalised at `level` or above, as far as this node knows.
    pub async fn has_level(&self, level: u32) -> bool {
        let Some(raft) = self.get() else { return false };
        let levels = raft.finalized_features().await;
        levels.get(RIVVEN_FEATURE) >= Some(&level)
    }
}
