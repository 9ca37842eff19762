//! Helpers that start groups of nodes on a network of their own.
#![allow(dead_code, reason = "each test binary uses a part")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

pub(crate) mod backup;
pub(crate) mod recorder;

use std::{path::Path, time::Duration};

use rivven_raft::{
    Consistency, Fabric, NodeDir, NodeId, RaftBuilder, RaftConfig, RaftNode, StateMachine,
    keys::{KvCommand, KvStore},
};
use rivven_types::ClusterId;

pub(crate) type Node = RaftNode<KvStore>;

/// Number of repetitions: `few`, or `all` if `RIVVEN_SWEEPS` is set, as by `cargo xtask ci --long`.
pub(crate) fn rounds(few: u64, all: u64) -> u64 {
    std::env::var_os("RIVVEN_SWEEPS").map_or(few, |_| all)
}

pub(crate) const WAIT: Duration = Duration::from_secs(10);

/// Default cluster id of data directories.
pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

/// Opens the data directory of a node under `root`.
pub(crate) fn open(root: &Path, node_id: NodeId) -> NodeDir {
    open_of(root, CLUSTER, node_id)
}

/// Opens the data directory of a node of a given cluster under `root`.
pub(crate) fn open_of(root: &Path, cluster: ClusterId, node_id: NodeId) -> NodeDir {
    let random = [u8::try_from(node_id).unwrap(); 16];
    NodeDir::open(root.join(node_id.to_string()), cluster, node_id, random).unwrap()
}

pub(crate) fn config(node_id: NodeId, voters: u64) -> RaftConfig {
    RaftConfig {
        node_id,
        peers: (1..=voters).filter(|peer| *peer != node_id).collect(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    }
}

/// Builder of a node in memory.
pub(crate) fn in_memory(fabric: &Fabric, node_id: NodeId, voters: u64) -> RaftBuilder<KvStore> {
    RaftNode::builder(config(node_id, voters))
        .fabric(fabric)
        .seed(node_id)
        .state_machine(KvStore::new())
}

/// Builder of a node with its data directory under `root`.
pub(crate) fn durable(fabric: &Fabric, root: &Path, node_id: NodeId, voters: u64) -> RaftBuilder<KvStore> {
    in_memory(fabric, node_id, voters)
        .data_dir(open(root, node_id))
        .inline_writes()
}

pub(crate) async fn start(fabric: &Fabric, node_id: NodeId, voters: u64) -> Node {
    in_memory(fabric, node_id, voters).start().await.unwrap()
}

/// Starts nodes with the ids 1 to 3.
pub(crate) async fn start_three<S: StateMachine>(
    builder: impl Fn(NodeId) -> RaftBuilder<S>,
) -> Vec<RaftNode<S>> {
    let mut nodes = Vec::new();
    for node_id in 1..=3 {
        nodes.push(builder(node_id).start().await.unwrap());
    }
    nodes
}

/// Starts `count` nodes with ids from 1.
pub(crate) async fn group(fabric: &Fabric, count: u64) -> Vec<Node> {
    let mut nodes = Vec::new();
    for node_id in 1..=count {
        nodes.push(start(fabric, node_id, count).await);
    }
    nodes
}

/// Waits until `reached` returns true, for at most [`WAIT`].
pub(crate) async fn until(what: &str, mut reached: impl AsyncFnMut() -> bool) {
    let waits = async {
        while !reached().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = tokio::time::timeout(WAIT, waits).await;
    assert!(waited.is_ok(), "not in {WAIT:?}: {what}");
}

/// Waits until all `nodes` name the same leader, and returns it.
pub(crate) async fn agreed_leader(nodes: &[Node]) -> NodeId {
    let agreed = async {
        loop {
            let first = nodes[0].status().leader;
            if let Some(leader) = first
                && nodes.iter().all(|node| node.status().leader == first)
            {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(WAIT, agreed).await.expect("a leader")
}

pub(crate) fn node(nodes: &[Node], id: NodeId) -> &Node {
    nodes.iter().find(|node| node.status().node_id == id).unwrap()
}

pub(crate) async fn put(node: &Node, key: &str, value: &str) {
    node.propose(KvCommand::put(key, value.to_owned())).await.unwrap();
}

/// Linearizable read.
pub(crate) async fn read<S: StateMachine, T>(node: &RaftNode<S>, read: impl FnOnce(&S) -> T) -> T {
    node.read(Consistency::Linearizable, read).await.unwrap().value
}

/// Read of the node's own replica.
pub(crate) async fn stale<S: StateMachine, T>(node: &RaftNode<S>, read: impl FnOnce(&S) -> T) -> T {
    node.read(Consistency::Stale, read).await.unwrap().value
}

pub(crate) async fn get(node: &Node, key: &str) -> Option<String> {
    read(node, |kv| value(kv, key)).await
}

pub(crate) fn value(kv: &KvStore, key: &str) -> Option<String> {
    kv.get(key)
        .map(|entry| String::from_utf8(entry.value.to_vec()).unwrap())
}

/// Cuts all links between `id` and the rest of `others`, in both directions.
pub(crate) fn isolate(fabric: &Fabric, id: NodeId, others: &[NodeId]) {
    for other in others.iter().filter(|other| **other != id) {
        fabric.network().cut(id, *other);
        fabric.network().cut(*other, id);
    }
}
