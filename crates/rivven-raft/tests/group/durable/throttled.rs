//! Snapshot transfer with a limited rate.

use rivven_raft::storage::MIN_SNAPSHOT_RATE;
use tokio::time::Instant;

use super::*;

const VALUE_BYTES: usize = 4 << 10;

/// Number of log entries that the transferred snapshot covers.
const VALUES: usize = 200;

/// Entries among them that put no value, such as the membership and the feature level.
const OTHER_ENTRIES: usize = 5;

/// Burst allowance of the rate limit, as a duration.
const CREDIT: Duration = Duration::from_millis(100);

async fn put_value(node: &Node, key: usize) {
    let value = vec![u8::try_from(key % 251).unwrap(); VALUE_BYTES];
    let put = node.propose(KvCommand::put(format!("{key:04}"), value));
    // Writes must not wait for the snapshot, nor for one of its chunks.
    let put = tokio::time::timeout(Duration::from_millis(300), put).await;
    assert!(put.is_ok(), "a write waits for the snapshot");
    put.unwrap().unwrap();
}

async fn slow_group(fabric: &Fabric, root: &Path) -> Vec<Node> {
    let builder = |node_id| durable(fabric, root, node_id, 3).snapshot_every(100);
    let nodes = start_three(|node_id| builder(node_id).max_snapshot_rate(MIN_SNAPSHOT_RATE)).await;
    agreed_leader(&nodes).await;
    nodes
}

/// Starts a group in which node 3 is isolated and lags so far behind that it needs a snapshot.
async fn with_one_behind(fabric: &Fabric, root: &Path) -> (Vec<Node>, Node) {
    let mut nodes = slow_group(fabric, root).await;
    if agreed_leader(&nodes).await == 3 {
        nodes[2].transfer_leader(1).await.unwrap();
    }
    let behind = nodes.pop().unwrap();
    isolate(fabric, 3, &[1, 2]);
    for key in 0..VALUES + 5 {
        put_value(&nodes[0], key).await;
    }
    (nodes, behind)
}

/// Shortest transfer time of this many values at the configured rate.
fn least_for(values: usize) -> Duration {
    let bytes = u32::try_from(values * VALUE_BYTES).unwrap();
    Duration::from_secs(1) * bytes / u32::try_from(MIN_SNAPSHOT_RATE.get()).unwrap() - CREDIT
}

fn least() -> Duration {
    least_for(VALUES - OTHER_ENTRIES)
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_takes_the_time_that_the_rate_gives_it_while_writes_go_on() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let (nodes, behind) = with_one_behind(&fabric, root.path()).await;
    let begun = Instant::now();
    fabric.network().heal();
    let mut written = VALUES + 5;
    let mut took = None;
    while took.is_none() && begun.elapsed() < least() * 2 {
        // Too few writes to trigger a newer snapshot.
        tokio::time::sleep(Duration::from_millis(300)).await;
        put_value(&nodes[written % 2], written).await;
        written += 1;
        took = (stale(&behind, KvStore::len).await >= VALUES).then(|| begun.elapsed());
    }
    let took = took.unwrap_or(Duration::MAX);
    // The transfer takes longer than the timeout for a transfer without progress, and still succeeds.
    assert!(took >= least(), "{took:?} for what takes {:?} at least", least());
    assert!(
        took < least() + Duration::from_secs(3),
        "{took:?}, {:?} at least",
        least()
    );
    assert!(written > VALUES + 30, "{written} values");
    until("all values", async || {
        stale(&behind, KvStore::len).await >= written
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_snapshot_that_is_cut_off_goes_on_where_it_stopped() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let (_nodes, behind) = with_one_behind(&fabric, root.path()).await;
    let begun = Instant::now();
    fabric.network().heal();
    tokio::time::sleep(least() * 3 / 4).await;
    assert!(stale(&behind, KvStore::len).await < VALUES);
    isolate(&fabric, 3, &[1, 2]);
    let cut = Duration::from_secs(2);
    tokio::time::sleep(cut).await;
    fabric.network().heal();
    while stale(&behind, KvStore::len).await < VALUES {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A restart from the beginning would add three quarters of the transfer time.
    let took = begun.elapsed();
    assert!(
        took < least() + cut + least() / 3,
        "{took:?}, {:?} at least",
        least()
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_fetches_a_snapshot_for_its_damaged_ones_is_given_it_at_the_rate() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let mut nodes = slow_group(&fabric, root.path()).await;
    for key in 0..VALUES + 5 {
        put_value(&nodes[0], key).await;
    }
    let damaged = nodes.remove(2);
    damaged.shutdown().await;
    drop(damaged);
    assert!(damage_snapshots(root.path(), 3) > 0);
    let begun = Instant::now();
    let repaired = start_durable(&fabric, root.path(), 3, 3).await;
    // The peer may send either of its two snapshots.
    let took = begun.elapsed();
    let least = least_for(VALUES / 2 - 10);
    assert!(took >= least, "{took:?} for what takes {least:?} at least");
    assert!(stale(&repaired, KvStore::len).await >= VALUES / 2 - 10);
}
