//! Defragmentation of the keys of a running node.

use std::sync::atomic::{AtomicU64, Ordering};

use rivven_raft::{
    ApplyCtx, Fabric, RaftNode, StateMachine,
    keys::{KvCommand, KvStore},
};

use crate::common::*;

/// State machine that counts the steps in which its keys are defragmented.
struct Steps(u64, KvStore);

impl StateMachine for Steps {
    type Command = ();
    type Response = ();
    snapshot_of_number!();
    fn apply(&mut self, _ctx: &ApplyCtx, (): ()) {}
    fn store_to_defragment(&mut self) -> Option<&mut KvStore> {
        self.0 += 1;
        Some(&mut self.1)
    }
}

#[tokio::test(start_paused = true)]
async fn defragmentation_stops_when_memory_runs_short() {
    let mut store = KvStore::new();
    for key in 0..10_000 {
        store.execute(KvCommand::put(key.to_string(), "v"));
    }
    let builder = RaftNode::builder(config(1, 1)).fabric(&Fabric::new());
    let node = builder.state_machine(Steps(0, store)).start().await.unwrap();

    let asked = AtomicU64::new(0);
    let has_room = move || asked.fetch_add(1, Ordering::Relaxed) < 2;
    node.defragment(has_room).await;
    assert_eq!(stale(&node, |steps| steps.0).await, 2);

    node.defragment(|| true).await;
    assert!(stale(&node, |steps| steps.0).await > 10);
}
