//! [`Stranded`]: finds leaderships whose node is cut from the other replicas, although the controller reaches them all.
//!
//! Such a leader has removed the others from the in-sync replicas, and accepts no writes. They could serve without it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_partition::{NodeStatus, PartitionMap};
use rivven_types::NodeId;
use tokio::time::Instant;

use crate::duty::PartitionKey;

/// Time for which a leadership must be stranded. Within it, the controller finds the nodes that have died.
const LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Stranded {
    /// Stranded leaderships, with the times at which they were first seen.
    since: BTreeMap<PartitionKey, Instant>,
    /// Generation of the map, cut nodes and number of leaderships at the last search, which is not repeated for them.
    searched: (u64, BTreeSet<NodeId>, usize),
}

impl Stranded {
    /// Returns those of the partitions in `led` that this node should give up. `is_cut` tells whether it has no
    /// connection to a node.
    pub(super) fn observe(
        &mut self,
        (map, now): (&PartitionMap, Instant),
        led: impl Iterator<Item = PartitionKey> + Clone,
        is_cut: impl Fn(NodeId) -> bool,
    ) -> Vec<PartitionKey> {
        let active = map.nodes().filter(|node| node.status == NodeStatus::Active);
        let cut: BTreeSet<NodeId> = active
            .map(|node| node.id())
            .filter(|node| is_cut(*node))
            .collect();
        if cut.is_empty() {
            *self = Self::default();
            return Vec::new();
        }
        let searched = (map.generation(), cut, led.clone().count());
        if searched != self.searched {
            let stranded = led.filter(|key| is_stranded(map, *key, &searched.1) == Some(true));
            let since = stranded.map(|key| (key, self.since.get(&key).copied().unwrap_or(now)));
            (self.since, self.searched) = (since.collect(), searched);
        }
        let due = self.since.iter().filter(|(_, since)| now - **since >= LIMIT);
        due.map(|(key, _)| *key).collect()
    }
}

/// Whether a partition has too few replicas in sync, while those on the nodes in `cut` are enough, and one of them may
/// lead.
fn is_stranded(map: &PartitionMap, (topic, number): PartitionKey, cut: &BTreeSet<NodeId>) -> Option<bool> {
    let partition = map.partition_of(topic, number)?;
    let minimum = map.topic_of(topic)?.min_in_sync(partition);
    Some(
        partition.in_sync().count() < minimum
            && partition.replicas().filter(|node| cut.contains(node)).count() >= minimum
            && partition.eligible().any(|node| cut.contains(&node)),
    )
}
