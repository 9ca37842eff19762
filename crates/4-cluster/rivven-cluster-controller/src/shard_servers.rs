//! Keys by which processes declare that they serve a set of shards.
//!
//! The key `rivven/shards/SET/NODE` holds a [`ShardServer`], with the start of the node that has written it. So it loses
//! its meaning with that process, and needs no lease.

use std::{collections::BTreeMap, future::pending, time::Duration};

use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_partition::{NodeStatus, PartitionMap, ShardServer, Start, TopicId, TopicRef};
use rivven_raft::keys::{KeyRange, KvEntry, KvStore, KvUpdate, WatchFrom};
use rivven_types::NodeId;
use tokio::time::sleep;

const PREFIX: &str = "rivven/shards/";

/// Time after which a failed watch of the keys counts as a change.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Processes that serve each set.
pub(crate) type BySet = BTreeMap<TopicId, Vec<ShardServer>>;

/// Key by which `node` declares that it serves `set`.
pub fn key(set: &str, node: NodeId) -> String {
    format!("{PREFIX}{set}/{node}")
}

/// Process that has written `entry`.
fn server_in(entry: &KvEntry) -> Option<ShardServer> {
    serde_json::from_slice(&entry.value).ok()
}

/// Whether `start` is the registered process of its node.
pub fn is_current(map: &PartitionMap, start: Start) -> bool {
    let node = map.node(start.node);
    node.is_some_and(|node| node.registration.start() == start && node.status != NodeStatus::Removed)
}

/// Processes that have declared to serve `set`, including those that have ended since.
pub fn of_set(kv: &KvStore, set: &str) -> Vec<ShardServer> {
    let prefix = format!("{PREFIX}{set}/");
    kv.prefix(&prefix)
        .filter_map(|(_, entry)| server_in(entry))
        .collect()
}

pub(crate) fn of_all_sets(kv: &KvStore, map: &PartitionMap) -> BySet {
    let sets = map.shard_sets();
    sets.map(|set| (set.id, of_set(kv, set.name.as_ref()))).collect()
}

/// Up to `limit` keys of any sets whose processes have ended for good, each with its revision.
pub fn outdated(kv: &KvStore, map: &PartitionMap, limit: usize) -> Vec<(String, u64)> {
    let has_ended = |entry: &KvEntry| server_in(entry).is_some_and(|server| !is_current(map, server.start));
    let ended = kv.prefix(PREFIX).filter(|(_, entry)| has_ended(entry));
    let keys = ended.map(|(key, entry)| (key.to_string(), entry.mod_revision));
    keys.take(limit).collect()
}

/// Number of shards that `node` owns, in sets with another active server for which `is_alive` holds. A broken server
/// counts only if `node` has never gained a shard either.
pub fn movable(kv: &KvStore, map: &PartitionMap, node: NodeId, is_alive: impl Fn(NodeId) -> bool) -> u64 {
    let is_active = |id: NodeId| map.node(id).is_some_and(|node| node.status == NodeStatus::Active);
    let has_successor = |set: &TopicRef<'_>| {
        let mut servers = of_set(kv, set.name.as_ref());
        servers.retain(|server| is_current(map, server.start));
        let is_unproven = servers
            .iter()
            .any(|server| server.start.node == node && server.is_unproven);
        servers.iter().any(|server| {
            let id = server.start.node;
            id != node && is_active(id) && is_alive(id) && (is_unproven || !server.is_broken())
        })
    };
    let shards = map
        .shard_sets()
        .filter(has_successor)
        .flat_map(TopicRef::partitions);
    shards.map(|shard| u64::from(shard.leader() == Some(node))).sum()
}

/// Names of the sets that work on `node`, and whose other servers have all failed or are untried.
pub fn proven_only_on(kv: &KvStore, map: &PartitionMap, node: NodeId) -> Vec<String> {
    let depends = |set: &TopicRef<'_>| {
        let mut others = of_set(kv, set.name.as_ref());
        others.retain(|server| is_current(map, server.start));
        let own = others.extract_if(.., |server| server.start.node == node).next();
        let works = own.is_some_and(|own| !own.is_unproven && own.failed.is_empty());
        works && !others.is_empty() && others.iter().all(|server| server.is_unproven)
    };
    let sets = map.shard_sets().filter(depends);
    sets.map(|set| set.name.to_string()).collect()
}

/// Waits until a key of any set may have changed after `revision`. Never ends without a revision.
pub async fn changed(raft: &RaftHandle, revision: Option<u64>) {
    let Some(revision) = revision else {
        return pending().await;
    };
    let node = raft.started().await;
    let mut watch = node.watch_kv(KeyRange::prefix(PREFIX), WatchFrom::Revision(revision + 1));
    loop {
        match watch.next().await {
            Ok(KvUpdate::Changes { .. }) => return,
            Ok(_) => {}
            Err(_) => return sleep(RETRY_DELAY).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use rivven_types::{BootEpoch, InstanceId};

    use super::*;

    /// See `docs/formats/cluster.md`.
    #[test]
    fn the_key_of_a_server_is_shared_with_release_0_1_5() {
        let start = Start {
            node: 2,
            instance: InstanceId::from_bytes([1; 16]),
            boot_epoch: BootEpoch(7),
        };
        let released = r#"{"node":2,"instance":[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1],"boot_epoch":7}"#;
        let mut server: ShardServer = serde_json::from_str(released).unwrap();
        assert_eq!(server, ShardServer::new(start));
        server.trial = Some(3);
        server.failed = [3, 4].into();
        let golden = r#"{"node":2,"instance":[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1],"boot_epoch":7,"is_unproven":false,"trial":3,"failed":[3,4],"slowest_gain_s":0,"is_dataless":false}"#;
        assert_eq!(serde_json::to_string(&server).unwrap(), golden);
        assert_eq!(serde_json::from_str::<ShardServer>(golden).unwrap(), server);
        assert_eq!(serde_json::from_str::<Start>(golden).unwrap(), start);
    }
}
