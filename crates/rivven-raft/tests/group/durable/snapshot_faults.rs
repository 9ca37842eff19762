//! State machine whose snapshots can be unreadable, or slow to write or read.

use std::{
    assert_matches,
    io::{self, Read, Write},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use rivven_raft::{ApplyCtx, NodeDir, StateMachine, storage::NodeDirError};

use super::*;

/// State machine that counts its commands.
#[derive(Default)]
struct Counter {
    count: u64,
    controls: Controls,
}

/// Controls shared by the state machines of one test. Snapshots contain the number of the controls, because
/// they are decoded without a state machine.
#[derive(Clone, Default)]
struct Controls {
    number: u64,
    /// Number of snapshots still to be refused when read.
    unreadable: Arc<AtomicU64>,
    writing: Arc<Checkpoint>,
    reading: Arc<Checkpoint>,
}

static CONTROLS: Mutex<Vec<Controls>> = Mutex::new(Vec::new());

impl Controls {
    fn new() -> Self {
        let mut all = CONTROLS.lock().unwrap();
        let number = u64::try_from(all.len()).unwrap();
        all.push(Self {
            number,
            ..Self::default()
        });
        all.last().unwrap().clone()
    }

    fn of(number: u64) -> Self {
        CONTROLS.lock().unwrap()[usize::try_from(number).unwrap()].clone()
    }
}

/// Checkpoint at which a test can block threads.
#[derive(Default)]
struct Checkpoint {
    /// Blocks the thread with this arrival number, counted from 0, and all later ones. `None` blocks none.
    blocked_from: Mutex<Option<u64>>,
    released: Condvar,
    /// Number of threads that have arrived.
    reached: AtomicU64,
}

impl Checkpoint {
    fn wait(&self) {
        let number = self.reached.fetch_add(1, Ordering::Relaxed);
        let blocked = self.blocked_from.lock().unwrap();
        let held = |from: &mut Option<u64>| from.is_some_and(|from| number >= from);
        drop(self.released.wait_while(blocked, held).unwrap());
    }

    /// Blocks threads until the guard is dropped, at the latest at the end of the test: a runtime waits for
    /// all of its threads.
    fn block_from(&self, number: u64) -> Blocked<'_> {
        *self.blocked_from.lock().unwrap() = Some(number);
        Blocked(self)
    }

    fn release(&self) {
        *self.blocked_from.lock().unwrap() = None;
        self.released.notify_all();
    }

    fn reached(&self) -> u64 {
        self.reached.load(Ordering::Relaxed)
    }
}

impl StateMachine for Counter {
    type Command = ();
    type Response = u64;
    type Snapshot = (u64, Controls);
    fn apply(&mut self, _ctx: &ApplyCtx, (): ()) -> u64 {
        self.count += 1;
        self.count
    }
    fn snapshot(&self) -> Self::Snapshot {
        (self.count, self.controls.clone())
    }
    fn encode_snapshot((count, controls): &Self::Snapshot, out: &mut dyn Write) -> io::Result<()> {
        controls.writing.wait();
        out.write_all(&count.to_le_bytes())?;
        out.write_all(&controls.number.to_le_bytes())
    }
    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Self::Snapshot> {
        let mut number = || {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
        };
        let count = number()?;
        let controls = Controls::of(number()?);
        controls.reading.wait();
        let one_less = |left: u64| left.checked_sub(1);
        let left = &controls.unreadable;
        match left.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less) {
            Ok(_) => Err(io::Error::other("it cannot be understood")),
            Err(_) => Ok((count, controls)),
        }
    }
    fn restore(&mut self, (count, _): Self::Snapshot) {
        self.count = count;
    }
}

struct Blocked<'a>(&'a Checkpoint);

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

async fn start_counter(
    fabric: &Fabric,
    root: &Path,
    node_id: NodeId,
    voters: u64,
    controls: &Controls,
) -> RaftNode<Counter> {
    let builder = RaftNode::builder(config(node_id, voters))
        .fabric(fabric)
        .seed(node_id)
        .snapshot_every(20)
        .data_dir(open(root, node_id))
        .inline_writes();
    let machine = Counter {
        count: 0,
        controls: controls.clone(),
    };
    builder.state_machine(machine).start().await.unwrap()
}

/// Starts two nodes with a long log, and a third one that was down and needs a snapshot.
async fn with_a_laggard(root: &Path, unreadable: u64) -> (Vec<RaftNode<Counter>>, RaftNode<Counter>) {
    let fabric = Fabric::new();
    let controls = Controls::new();
    let mut nodes = Vec::new();
    for node_id in 1..=3 {
        nodes.push(start_counter(&fabric, root, node_id, 3, &controls).await);
    }
    nodes[0].propose(()).await.unwrap();
    let away = nodes.remove(2);
    away.shutdown().await;
    drop(away);
    for _ in 0..200 {
        nodes[0].propose(()).await.unwrap();
    }
    controls.unreadable.store(unreadable, Ordering::Relaxed);
    let back = start_counter(&fabric, root, 3, 3, &controls).await;
    (nodes, back)
}

fn set_aside(root: &Path) -> usize {
    let files = std::fs::read_dir(root.join("3/snapshots")).unwrap();
    let damaged = |name: &str| name.contains("damaged");
    files
        .filter(|file| damaged(file.as_ref().unwrap().file_name().to_str().unwrap()))
        .count()
}

#[tokio::test(start_paused = true)]
async fn a_received_snapshot_that_cannot_be_restored_is_set_aside_and_fetched_again() {
    let root = TempDir::new().unwrap();
    let (_nodes, back) = with_a_laggard(root.path(), 1).await;
    until("it catches up", async || count(&back).await == 201).await;
    assert!(back.status().stopped.is_none() && back.status().suspended.is_none());
    assert_eq!(set_aside(root.path()), 1);
    assert_eq!(back.propose(()).await.unwrap(), 202);
    // The data directory is fully usable.
    back.shutdown().await;
    drop(back);
    let again = start_counter(&Fabric::new(), root.path(), 3, 3, &Controls::new()).await;
    assert!(count(&again).await >= 180);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_can_restore_no_snapshot_stops_and_names_them() {
    let root = TempDir::new().unwrap();
    let (nodes, back) = with_a_laggard(root.path(), u64::MAX).await;
    until("it stops", async || back.status().stopped.is_some()).await;
    let cause = back.status().stopped.unwrap();
    assert!(
        cause.contains("cannot be understood") && cause.contains("set aside as"),
        "{cause}"
    );
    assert!(cause.contains("member replace"), "{cause}");
    assert!(set_aside(root.path()) > 0);
    assert_eq!(nodes[1].propose(()).await.unwrap(), 202, "the others go on");
}

/// Uses real time: blocking code would let tokio's paused clock run ahead.
#[tokio::test]
async fn the_directory_stays_locked_for_as_long_as_a_snapshot_is_being_written() {
    let root = TempDir::new().unwrap();
    let controls = Controls::new();
    let node = start_counter(&Fabric::new(), root.path(), 1, 1, &controls).await;
    let blocked = controls.writing.block_from(0);
    while controls.writing.reached() == 0 {
        node.propose(()).await.unwrap();
    }
    let killed = tokio::time::timeout(Duration::from_millis(50), node.kill()).await;
    assert!(killed.is_err(), "it waits for its tasks");
    drop(node);
    tokio::time::sleep(Duration::from_millis(50)).await;
    let again = || NodeDir::open(root.path().join("1"), CLUSTER, 1, [1; 16]);
    assert_matches!(again(), Err(NodeDirError::Locked { .. }));
    drop(blocked);
    until("the directory is free", async || again().is_ok()).await;
}

/// Time limit for reads of local state.
const LOCAL_READ_TIMEOUT: Duration = Duration::from_secs(1);

async fn count(node: &RaftNode<Counter>) -> u64 {
    let count = stale(node, |state| state.count);
    tokio::time::timeout(LOCAL_READ_TIMEOUT, count).await.unwrap()
}

/// Checks that a follower keeps serving its old state, 1, while it decodes a snapshot of a newer state, after
/// `unreadable` failed attempts. In the end it takes over the new state.
async fn serves_the_old_state(unreadable: u64) {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let controls = Controls::new();
    let mut nodes = Vec::new();
    for node_id in 1..=3 {
        nodes.push(start_counter(&fabric, root.path(), node_id, 3, &controls).await);
    }
    nodes[0].propose(()).await.unwrap();
    let leader = nodes[0].wait_for_leader(WAIT).await.unwrap();
    let lagging = nodes.remove(usize::from(leader == 1));
    let id = lagging.status().node_id;
    until("it counts", async || count(&lagging).await == 1).await;
    isolate(&fabric, id, &[1, 2, 3]);
    for _ in 0..200 {
        nodes[0].propose(()).await.unwrap();
    }
    controls.unreadable.store(unreadable, Ordering::Relaxed);
    let blocked = controls.reading.block_from(unreadable);
    fabric.network().heal();
    until("it is held up", async || controls.reading.reached() > unreadable).await;
    for _ in 0..10 {
        assert_eq!(count(&lagging).await, 1);
        let status = lagging.status();
        assert!(status.stopped.is_none(), "{status:?}");
        let digest = tokio::time::timeout(LOCAL_READ_TIMEOUT, lagging.digest())
            .await
            .unwrap();
        assert!(digest.is_some());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(nodes[0].propose(()).await.unwrap(), 202);
    assert_eq!(
        controls.reading.reached(),
        unreadable + 1,
        "it is still being read"
    );
    drop(blocked);
    until("the new state", async || count(&lagging).await == 202).await;
}

/// Uses real time, because blocking code stops tokio's paused clock.
#[tokio::test]
async fn the_old_state_is_read_while_a_snapshot_of_the_new_one_is() {
    serves_the_old_state(0).await;
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_restored_leaves_the_old_state_as_it_was() {
    serves_the_old_state(1).await;
}
