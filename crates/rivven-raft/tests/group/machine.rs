//! Guarantees for state machines: batches, and snapshots that do not block commands.

use std::{
    io,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_raft::{ApplyCtx, Fabric, RaftNode, StateMachine};

use crate::common::*;

/// Time limit for a snapshot that the test holds back.
const HOLD_TIMEOUT: Duration = Duration::from_secs(20);

/// Calls that the state machine has received, and whether its snapshots may proceed.
#[derive(Default)]
struct Calls {
    applied: AtomicU64,
    batches: AtomicU64,
    begun: AtomicU64,
    /// State in the first snapshot.
    first: Mutex<Option<u64>>,
    open: Mutex<bool>,
    opened: Condvar,
    refuses_snapshots: AtomicBool,
}

impl Calls {
    fn wait(&self) -> io::Result<()> {
        self.begun.fetch_add(1, Ordering::SeqCst);
        let open = self.open.lock().unwrap();
        let (open, late) = self
            .opened
            .wait_timeout_while(open, HOLD_TIMEOUT, |open| !*open)
            .unwrap();
        drop(open);
        if late.timed_out() {
            return Err(io::Error::other("the snapshot was not released in time"));
        }
        Ok(())
    }

    fn open(&self) {
        *self.open.lock().unwrap() = true;
        self.opened.notify_all();
    }
}

/// State machine that adds up numbers.
#[derive(Default)]
struct Sum {
    sum: u64,
    calls: Arc<Calls>,
}

impl StateMachine for Sum {
    type Command = u64;
    type Response = u64;
    type Snapshot = (u64, Arc<Calls>);

    fn apply(&mut self, _: &ApplyCtx, number: u64) -> u64 {
        self.calls.applied.fetch_add(1, Ordering::SeqCst);
        self.sum += number;
        self.sum
    }

    fn batch_applied(&mut self, _: u64) {
        self.calls.batches.fetch_add(1, Ordering::SeqCst);
    }

    fn snapshot(&self) -> Self::Snapshot {
        (self.sum, Arc::clone(&self.calls))
    }

    fn encode_snapshot((sum, calls): &Self::Snapshot, out: &mut dyn io::Write) -> io::Result<()> {
        calls.first.lock().unwrap().get_or_insert(*sum);
        if calls.refuses_snapshots.load(Ordering::SeqCst) {
            return Err(io::Error::other("key must be a string"));
        }
        calls.wait()?;
        out.write_all(&sum.to_le_bytes())
    }

    fn decode_snapshot(input: &mut dyn io::Read) -> io::Result<Self::Snapshot> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        Ok((u64::from_le_bytes(bytes), Arc::default()))
    }

    fn restore(&mut self, (sum, _): Self::Snapshot) {
        self.sum = sum;
    }
}

async fn alone(calls: &Arc<Calls>, snapshot_every: u64) -> RaftNode<Sum> {
    let machine = Sum {
        sum: 0,
        calls: Arc::clone(calls),
    };
    let builder = RaftNode::<Sum>::builder(config(1, 1))
        .fabric(&Fabric::new())
        .snapshot_every(snapshot_every);
    let node = builder.state_machine(machine).start().await.unwrap();
    node.wait_for_leader(WAIT).await.unwrap();
    node
}

#[tokio::test]
async fn what_is_committed_together_is_applied_together() {
    let calls = Arc::new(Calls::default());
    let node = alone(&calls, 1 << 30).await;
    let before = calls.batches.load(Ordering::SeqCst);
    let sums = node.propose_many(1..=2_000, WAIT).await;
    let sums: Vec<u64> = sums.into_iter().map(Result::unwrap).collect();
    assert_eq!(sums.last(), Some(&2_001_000));
    assert!(sums.is_sorted());
    let batches = calls.batches.load(Ordering::SeqCst) - before;
    assert_eq!(calls.applied.load(Ordering::SeqCst), 2_000);
    assert!(
        (1..=100).contains(&batches),
        "{batches} batches of 2,000 commands"
    );
}

#[tokio::test]
async fn a_snapshot_that_takes_long_to_write_stops_no_command() {
    let calls = Arc::new(Calls::default());
    let node = alone(&calls, 50).await;
    // Later commands are applied while the snapshot is held back.
    for number in 1..=500 {
        node.propose(number).await.unwrap();
    }
    while calls.begun.load(Ordering::SeqCst) == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for number in 501..=1_000 {
        node.propose(number).await.unwrap();
    }
    let status = node.status();
    assert_eq!((status.snapshot_index, status.snapshot_failure), (None, None));
    assert_eq!(calls.applied.load(Ordering::SeqCst), 1_000);
    calls.open();
    let mut watch = node.watch();
    let written = async {
        while node.status().snapshot_index.is_none() {
            watch.changed().await;
        }
    };
    tokio::time::timeout(WAIT, written).await.unwrap();
    // The snapshot contains the state at its start, not at the time of writing.
    assert!(*calls.first.lock().unwrap() <= Some(125_250));
    assert_eq!(node.propose(0).await.unwrap(), 500_500);
}

#[tokio::test]
async fn an_error_of_encode_snapshot_is_reported_and_stops_nothing() {
    let calls = Arc::new(Calls::default());
    calls.open();
    calls.refuses_snapshots.store(true, Ordering::SeqCst);
    let node = alone(&calls, 5).await;
    let failure = async {
        loop {
            node.propose(1).await.unwrap();
            if let Some(failure) = node.status().snapshot_failure {
                break failure;
            }
        }
    };
    let failure = tokio::time::timeout(WAIT, failure).await.unwrap();
    assert!(
        failure.contains("`encode_snapshot` has failed: key must be a string"),
        "{failure}"
    );
    assert_eq!(
        node.backup(WAIT).await.unwrap_err().code(),
        "snapshot-not-encodable"
    );

    calls.refuses_snapshots.store(false, Ordering::SeqCst);
    let written = async {
        while node.status().snapshot_index.is_none() {
            node.propose(1).await.unwrap();
        }
    };
    tokio::time::timeout(WAIT, written).await.unwrap();
}
