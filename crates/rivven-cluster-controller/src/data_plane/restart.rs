//! [`Restart`]: what a node tells the cluster about its data before it registers.

use std::time::Duration;

use rivven_cluster_runtime::local_raft::LocalRaft;
use rivven_partition::{Partition, PartitionMap, Position, ReplicaCommand, Start};
use rivven_raft::Consistency;

use crate::duty::{PartitionKey, batches};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::data_plane::restart";

/// Timeout for reading the map, and for committing one command.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Data that this start has found.
#[derive(Debug)]
pub struct Restart {
    /// First start after the last crash: this one, unless it follows a clean stop.
    pub(super) intact_since: Start,
    /// Result of [`DataPlane::stored`](crate::DataPlane::stored), ascending.
    pub(super) positions: Option<Vec<(PartitionKey, Position)>>,
}

impl Restart {
    /// Records the last crash, unless a start after it is registered. Must precede the registration, which lets the
    /// controller elect this process. Returns `false` if that failed.
    pub(crate) async fn record(&self, raft: &LocalRaft) -> bool {
        let node = self.intact_since.node;
        let registered = raft
            .published
            .read(|state| Some(state.map().node(node)?.registration.start()));
        if registered
            .is_some_and(|start| start.instance == self.intact_since.instance && start >= self.intact_since)
        {
            return true;
        }
        // The local map and the local feature level may be outdated.
        let read = raft.read(Consistency::Linearizable, TIMEOUT, |state| {
            state.partitions.map().clone()
        });
        let Ok(read) = read.await else { return false };
        if !raft.records_replicas().await {
            return true;
        }
        for command in self.commands(&read.value) {
            if let Err(error) = raft.propose_replicas(command, TIMEOUT).await {
                tracing::info!(target: LOG_TARGET, node_id = node, code = error.code(), %error, "not registered yet; trying again");
                return false;
            }
        }
        true
    }

    fn commands(&self, map: &PartitionMap) -> Vec<ReplicaCommand> {
        let start = self.intact_since;
        let precedes = |known: Start| known.instance == start.instance && known < start;
        if !map
            .node(start.node)
            .is_some_and(|node| precedes(node.registration.start()))
        {
            return Vec::new();
        }
        let crashed = |positions| ReplicaCommand::Crashed { start, positions };
        let Some(positions) = &self.positions else {
            return vec![crashed(None)];
        };
        let is_held = |partition: Partition<'_>| partition.replicas().any(|node| node == start.node);
        let held = positions.iter().filter_map(|&((topic, partition), position)| {
            let found = map.partition_of(topic, partition);
            found.is_some_and(is_held).then_some((topic, partition, position))
        });
        match held.collect::<Vec<_>>() {
            held if held.is_empty() => vec![crashed(Some(held))],
            held => batches(&held).map(Some).map(crashed).collect(),
        }
    }
}
