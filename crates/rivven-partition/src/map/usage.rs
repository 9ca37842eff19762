//! [`Usage`]: sizes, traffic and capacities as the nodes report them. Decisions use these figures, but they are never
//! part of the replicated state.

use std::collections::BTreeMap;

use rivven_types::NodeId;

use crate::{PartitionMap, TopicId};

/// A rebalance plan moves replicas off a full node until the node uses at most this percentage of its capacity.
pub(crate) const RELIEVED_PERCENT: u64 = 80;

/// A rebalance plan fills a node up to this percentage of its capacity. New partitions and rebuilt replicas avoid nodes
/// that are fuller than this.
pub(crate) const FILL_PERCENT: u64 = 85;

/// A node counts as nearly full if it uses more than this percentage of its capacity.
///
/// The limit is also checked before a planned move starts, because the data may have grown since the plan. The move is
/// dropped if the receiving node would exceed the limit.
pub(crate) const NEARLY_FULL_PERCENT: u64 = 90;

/// If no other node has room for a rebuilt replica, a node may be filled up to this percentage of its capacity. A
/// missing replica is a greater risk than a nearly full node.
pub(crate) const LAST_RESORT_PERCENT: u64 = 95;

/// Size and traffic of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLoad {
    /// Size of the replica in the node's storage, in bytes.
    pub bytes: u64,
    /// Rate at which data is appended to the replica, averaged over some minutes; 0 if unknown. Appends reach every
    /// replica, so all replicas of the partition have this same rate.
    pub bytes_per_second: u64,
}

impl ReplicaLoad {
    /// Creates the load of a replica from its size and its traffic.
    #[must_use]
    pub const fn new(bytes: u64, bytes_per_second: u64) -> Self {
        Self {
            bytes,
            bytes_per_second,
        }
    }
}

/// Limits of the storage on one node. `None` stands for a limit that is unknown, or does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorageLimits {
    /// Maximum size of all replicas on the node together, including the replicas that it already has.
    pub capacity_bytes: Option<u64>,
    /// Rate at which the node sends stored data to other replicas. Plans use it to estimate their duration.
    pub copy_bytes_per_second: Option<u64>,
}

/// Report of one node about its whole storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeUsage {
    /// Size of all replicas.
    pub bytes: u64,
    /// Rate at which the node's out-of-sync replicas have recently grown.
    pub fill_bytes_per_second: u64,
    /// Limits of the storage.
    pub limits: StorageLimits,
}

/// Sizes, traffic and capacities that the nodes have reported. A partition without a report counts as empty. A node
/// without a report counts as having unlimited capacity.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub(crate) nodes: BTreeMap<NodeId, NodeUsage>,
    /// For each partition of each topic: the greatest size and the greatest traffic that its replicas have reported.
    pub(crate) topics: BTreeMap<TopicId, Vec<ReplicaLoad>>,
    /// Current size in bytes of each replica that is not in sync, by node, topic and partition.
    pub(crate) filled: BTreeMap<(NodeId, TopicId, u32), u64>,
}

impl Usage {
    /// Adds the report of a node about its storage.
    pub fn add_node(&mut self, node: NodeId, usage: NodeUsage) {
        self.nodes.insert(node, usage);
    }

    /// Adds the report of a node about a replica. Ignores a partition that `map` does not have.
    pub fn add_replica(
        &mut self,
        map: &PartitionMap,
        node: NodeId,
        (topic, number): (TopicId, u32),
        load: ReplicaLoad,
    ) {
        let Some(partition) = map.partition_of(topic, number) else {
            return;
        };
        let loads = self.topics.entry(topic).or_default();
        loads.resize(loads.len().max(number as usize + 1), ReplicaLoad::default());
        let Some(greatest) = loads.get_mut(number as usize) else {
            return;
        };
        greatest.bytes = greatest.bytes.max(load.bytes);
        // Count only the traffic of in-sync replicas. The traffic of a replica that is catching up does not reflect the
        // load of its partition.
        if partition.in_sync().any(|synced| synced == node) {
            greatest.bytes_per_second = greatest.bytes_per_second.max(load.bytes_per_second);
        } else {
            self.filled.insert((node, topic, number), load.bytes);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.topics.is_empty()
    }

    pub(crate) fn node(&self, node: NodeId) -> NodeUsage {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Size and traffic of each partition of `topic`, indexed by partition number. The slice ends at the last partition
    /// that has a report.
    pub(crate) fn topic(&self, topic: TopicId) -> &[ReplicaLoad] {
        self.topics.get(&topic).map_or(&[], Vec::as_slice)
    }

    /// Returns a lookup function that works like [`Self::topic`], but is faster for many topics. The function must be
    /// called with ascending topic ids.
    pub(crate) fn topics_in_order<'a>(&'a self) -> impl FnMut(TopicId) -> &'a [ReplicaLoad] {
        let mut reported = self.topics.iter().peekable();
        move |topic| {
            while reported.next_if(|(id, _)| **id < topic).is_some() {}
            reported
                .next_if(|(id, _)| **id == topic)
                .map_or(&[], |(_, loads)| loads)
        }
    }

    pub(crate) fn bytes(&self, topic: TopicId, number: u32) -> u64 {
        self.topic(topic)
            .get(number as usize)
            .map_or(0, |load| load.bytes)
    }

    /// Returns `percent` percent of the capacity of `node`, in bytes; [`u64::MAX`] if the node has reported no
    /// capacity.
    pub(crate) fn limit(&self, node: NodeId, percent: u64) -> u64 {
        let capacity = self.node(node).limits.capacity_bytes;
        capacity.map_or(u64::MAX, |capacity| capacity / 100 * percent)
    }

    /// Size that each node will have once all its replicas in `map` are fully copied, indexed by the node's slot in the
    /// node table. Includes the moves that began after the nodes sent their reports.
    pub(crate) fn assigned_bytes(&self, map: &PartitionMap) -> Vec<u64> {
        let mut sums = vec![0_u64; map.nodes.len()];
        for (id, loads) in &self.topics {
            let cells = map
                .topics
                .get(*id)
                .into_iter()
                .flat_map(|topic| topic.cells.iter());
            for (cell, load) in cells.zip(loads) {
                for replica in cell.replicas() {
                    if let Some(sum) = sums.get_mut(usize::from(replica.slot)) {
                        *sum = sum.saturating_add(load.bytes);
                    }
                }
            }
        }
        sums
    }
}
