//! Releases of a program that encode commands, responses or snapshots differently.

use std::{
    fmt::Debug,
    io::{self, Read, Write},
    marker::PhantomData,
    path::Path,
};

use rivven_raft::{ApplyCtx, Fabric, NodeId, Outcome, RaftBuilder, RaftNode, StateMachine};
use serde::{Serialize, de::DeserializeOwned};
use tempfile::TempDir;

use crate::common::*;

/// Counts its commands of type `C`, answers with an `R`, and reads only snapshots of its `FORMAT`.
#[derive(Default)]
struct Counter<C = u8, R = u8, const FORMAT: u8 = 1, const IGNORES: bool = false>(u8, PhantomData<(C, R)>);

trait Value: Serialize + DeserializeOwned + Clone + Debug + Default + Send + Sync + 'static {}

impl Value for u8 {}
impl Value for (u8, u8) {}

impl<C: Value, R: Value, const FORMAT: u8, const IGNORES: bool> StateMachine
    for Counter<C, R, FORMAT, IGNORES>
{
    type Command = C;
    type Response = R;
    type Snapshot = u8;
    const IGNORES_TRAILING_BYTES: bool = IGNORES;
    fn apply(&mut self, _: &ApplyCtx, _: C) -> R {
        self.0 += 1;
        R::default()
    }
    fn snapshot(&self) -> u8 {
        self.0
    }
    fn encode_snapshot(count: &u8, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&[FORMAT, *count])
    }
    fn decode_snapshot(input: &mut dyn Read) -> io::Result<u8> {
        let mut bytes = [0; 2];
        input.read_exact(&mut bytes)?;
        (bytes[0] == FORMAT)
            .then_some(bytes[1])
            .ok_or_else(|| io::Error::other("unknown format"))
    }
    fn restore(&mut self, count: u8) {
        self.0 = count;
    }
}

fn release<S: StateMachine + Default>(fabric: &Fabric, node_id: NodeId, voters: u64) -> RaftBuilder<S> {
    let builder = RaftNode::builder(config(node_id, voters)).fabric(fabric);
    builder.seed(node_id).state_machine(S::default())
}

fn alone<S: StateMachine + Default>(root: &Path) -> RaftBuilder<S> {
    let builder = release(&Fabric::new(), 1, 1).data_dir(open(root, 1));
    builder.inline_writes().snapshot_every(20)
}

/// Starts the releases `A` and `B` as nodes 1 and 2, with node 1 as the leader.
async fn pair<A: StateMachine + Default, B: StateMachine + Default>() -> (RaftNode<A>, RaftNode<B>) {
    let fabric = Fabric::new();
    let leader = release::<A>(&fabric, 1, 2).start().await.unwrap();
    let follower = release::<B>(&fabric, 2, 2).start().await.unwrap();
    if leader.wait_for_leader(WAIT).await.unwrap() != 1 {
        leader.transfer_leader(1).await.unwrap();
    }
    (leader, follower)
}

#[tokio::test(start_paused = true)]
async fn a_leader_refuses_a_command_with_an_unknown_field() {
    let (old, new) = pair::<Counter<u8, u8, 1, true>, Counter<(u8, u8)>>().await;
    let refused = new.propose((1, 2)).await.unwrap_err();
    assert_eq!(refused.outcome(), Outcome::NotDone, "{refused}");
    assert!(refused.to_string().contains("last known field"), "{refused}");
    assert_eq!(read(&old, |counter| counter.0).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_follower_stops_at_a_command_with_an_unknown_field() {
    let (new, old) = pair::<Counter<(u8, u8)>, Counter>().await;
    new.propose((1, 2)).await.unwrap();
    until("it stops", async || old.status().stopped.is_some()).await;
    let reason = old.status().stopped.unwrap();
    assert!(reason.contains("1 bytes after its command"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_response_with_an_unknown_field_is_an_error() {
    let (_new, old) = pair::<Counter<u8, (u8, u8)>, Counter>().await;
    let error = old.propose(1).await.unwrap_err();
    assert!(error.to_string().contains("was applied"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_stored_log_with_trailing_bytes_opens_for_a_machine_that_ignores_them() {
    let root = TempDir::new().unwrap();
    let node = alone::<Counter<(u8, u8)>>(root.path()).start().await.unwrap();
    node.propose((1, 2)).await.unwrap();
    node.shutdown().await;
    let node = alone::<Counter<u8, u8, 1, true>>(root.path())
        .start()
        .await
        .unwrap();
    assert_eq!(read(&node, |counter| counter.0).await, 1);
}

/// Runs a release until it has applied `commands` more, and returns the files of its snapshots.
async fn run<const FORMAT: u8>(root: &Path, commands: u8) -> Vec<String> {
    let node = alone::<Counter<u8, u8, FORMAT>>(root).start().await.unwrap();
    for _ in 0..commands {
        node.propose(1).await.unwrap();
    }
    node.shutdown().await;
    snapshots(root)
}

fn snapshots(root: &Path) -> Vec<String> {
    let files = std::fs::read_dir(root.join("1/snapshots")).unwrap();
    let mut names: Vec<_> = files
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test(start_paused = true)]
async fn a_release_that_decodes_no_snapshot_leaves_them_to_the_previous_one() {
    let root = TempDir::new().unwrap();
    let before = run::<1>(root.path(), 90).await;
    let refused = alone::<Counter<u8, u8, 2>>(root.path())
        .start()
        .await
        .unwrap_err();
    assert_eq!(refused.code(), "snapshot-not-understood", "{refused}");
    assert!(refused.to_string().contains("unknown format"), "{refused}");
    assert_eq!(snapshots(root.path()), before);
    let node = alone::<Counter>(root.path()).start().await.unwrap();
    assert_eq!(read(&node, |counter| counter.0).await, 90);
}

#[tokio::test(start_paused = true)]
async fn a_release_that_cannot_decode_a_snapshot_replays_the_log_if_that_is_whole() {
    let root = TempDir::new().unwrap();
    let before = run::<1>(root.path(), 25).await;
    assert_eq!(before.len(), 1);
    let node = alone::<Counter<u8, u8, 2>>(root.path()).start().await.unwrap();
    assert_eq!(read(&node, |counter| counter.0).await, 25);
    assert!(snapshots(root.path()).contains(&before[0]));
}
