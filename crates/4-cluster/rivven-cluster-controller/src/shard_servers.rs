//! Keys by which processes declare that they serve a set of shards. Pure.
//!
//! The key `rivven/shards/SET/NODE` holds the start of the node that has written it, so it loses its meaning with that
//! process, and needs no lease.

use std::collections::{BTreeMap, BTreeSet};

use rivven_partition::{NodeStatus, PartitionMap, Start, TopicId, TopicRef};
use rivven_raft::keys::{KvEntry, KvStore};
use rivven_types::NodeId;

const PREFIX: &str = "rivven/shards/";

/// Processes that serve each set.
pub(crate) type BySet = BTreeMap<TopicId, BTreeSet<Start>>;

/// Key by which `node` declares that it serves `set`.
pub fn key(set: &str, node: NodeId) -> String {
    format!("{PREFIX}{set}/{node}")
}

/// Process that has written `entry`.
pub fn start_in(entry: &KvEntry) -> Option<Start> {
    serde_json::from_slice(&entry.value).ok()
}

/// Whether `start` is the registered process of its node.
pub fn is_current(map: &PartitionMap, start: Start) -> bool {
    let node = map.node(start.node);
    node.is_some_and(|node| node.registration.start() == start && node.status != NodeStatus::Removed)
}

fn of_set(kv: &KvStore, set: &str) -> BTreeSet<Start> {
    let prefix = format!("{PREFIX}{set}/");
    kv.prefix(&prefix)
        .filter_map(|(_, entry)| start_in(entry))
        .collect()
}

pub(crate) fn of_all_sets(kv: &KvStore, map: &PartitionMap) -> BySet {
    let sets = map.shard_sets();
    sets.map(|set| (set.id, of_set(kv, set.name.as_ref()))).collect()
}

/// Key of any set whose process has ended for good, with its revision.
pub fn outdated(kv: &KvStore, map: &PartitionMap) -> Option<(String, u64)> {
    let has_ended = |entry: &KvEntry| start_in(entry).is_some_and(|start| !is_current(map, start));
    let (key, entry) = kv.prefix(PREFIX).find(|(_, entry)| has_ended(entry))?;
    Some((key.to_string(), entry.mod_revision))
}

/// Number of shards that `node` owns, in sets with another server for which `may_own` holds.
pub fn movable(kv: &KvStore, map: &PartitionMap, node: NodeId, may_own: impl Fn(NodeId) -> bool) -> u64 {
    let can_take = |start: Start| start.node != node && is_current(map, start) && may_own(start.node);
    let has_successor = |set: &TopicRef<'_>| of_set(kv, set.name.as_ref()).into_iter().any(can_take);
    let shards = map
        .shard_sets()
        .filter(has_successor)
        .flat_map(TopicRef::partitions);
    shards.map(|shard| u64::from(shard.leader() == Some(node))).sum()
}
