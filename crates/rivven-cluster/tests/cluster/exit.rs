//! Programs that exit without shutting down their node.

use std::{future::pending, process::Command};

use crate::common::{TIMEOUT, new_rig};
use rivven_raft::{RaftConfig, RaftNode};
use tokio::runtime::Runtime;

/// Environment variable of the child process that plays the program.
const PLAYS: &str = "RIVVEN_TEST_EXIT";

#[test]
fn a_program_that_ends_while_something_holds_its_node_ends_quietly() {
    if std::env::var_os(PLAYS).is_some() {
        return program();
    }
    let name = "exit::a_program_that_ends_while_something_holds_its_node_ends_quietly";
    let mut command = Command::new(std::env::current_exe().unwrap());
    let ended = command
        .args(["--exact", name, "--nocapture"])
        .env(PLAYS, "1")
        .output();
    let ended = ended.unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(
        ended.status.success() && said.is_empty(),
        "{}: {said}",
        ended.status
    );
}

fn program() {
    let hosts = new_rig(3);
    let alone = |node| {
        let mut config = hosts.config(node);
        config.raft.peers.clear();
        config.gossip.known_peers.clear();
        rivven_cluster::Cluster::start(config)
    };
    // As with `#[tokio::main]`: the runtime is dropped first, with the task that holds the node.
    let runtime = Runtime::new().unwrap();
    let held = runtime.block_on(alone(1)).unwrap();
    runtime.block_on(held.wait_ready(TIMEOUT)).unwrap();
    runtime.spawn(async move {
        pending::<()>().await;
        drop(held);
    });
    drop(runtime);
    // The node is held outside any task, and dropped before or after the runtime.
    let runtime = Runtime::new().unwrap();
    let before = runtime.block_on(alone(2)).unwrap();
    let after = runtime.block_on(alone(3)).unwrap();
    let member = RaftConfig {
        node_id: 1,
        peers: Vec::new(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    };
    let replica = runtime.block_on(RaftNode::new(member)).unwrap();
    drop(before);
    drop(runtime);
    drop((after, replica));
}
