//! Write rounds of a leader whose disk is slow.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::try_join_all;
use rivven_cluster::{
    DataPlane, Follow, Lead, NodeId, Release, Replica, TopicSpec, WeakCluster, topics::Partition,
};
use rivven_log::{Log, LogClient, LogOptions, PartitionLog};

use crate::nodes::{Disk, LogNodes, Store, TIMEOUT, append, check, record, until};

/// Keeps timers out of a test: a slow disk fails no replica, and no upkeep locks a replica or probes a follower.
fn without_timers(options: &mut LogOptions) {
    options.lag_limit = TIMEOUT / 2;
    options.stall_limit = TIMEOUT;
    options.upkeep_interval = Duration::from_hours(1);
}

/// Data plane whose disk resumes its appends as soon as the log has begun a hand-over.
struct ResumesAtRelease {
    log: Log,
    disk: Arc<Disk>,
    /// Watermark of the replica at the end of the first hand-over.
    released_at: Arc<OnceLock<u64>>,
}

impl DataPlane for ResumesAtRelease {
    const KEEPS_MINIMUM: bool = Log::KEEPS_MINIMUM;

    async fn started(&self, cluster: &WeakCluster) {
        self.log.started(cluster).await;
    }

    async fn lead(&self, lead: &Lead) {
        self.log.lead(lead).await;
    }

    async fn follow(&self, follow: &Follow) {
        self.log.follow(follow).await;
    }

    async fn release(&self, release: &Release) {
        // The order matters: the log takes its first look for appends in progress while the disk still hangs.
        let resume = async { self.disk.append_delay_ms.store(0, SeqCst) };
        tokio::join!(biased; self.log.release(release), resume);
        let watermark = self.log.observer().replicas()[0].watermark;
        self.released_at.get_or_init(|| watermark);
    }

    async fn close(&self, replica: &Replica) {
        self.log.close(replica).await;
    }
}

/// The client repeats an append whose outcome is unknown, so only the watermark shows whether the leader has waited.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_commits_the_append_that_it_is_writing_before_it_hands_over() {
    let released_at = Arc::new(OnceLock::new());
    let wrap = |log, store: &Store| ResumesAtRelease {
        log,
        disk: Arc::clone(&store.disk),
        released_at: Arc::clone(&released_at),
    };
    let rig = LogNodes::start_wrapped(3, false, without_timers, wrap).await;
    let log = rig.create(&[]).await;
    append(&log, 0..1).await;
    let [leader, ..] = rig.whole(1).await;

    let disk = &rig.stores[&leader].disk;
    let earlier_rounds = disk.rounds.load(SeqCst);
    disk.append_delay_ms.store(u64::MAX, SeqCst);
    let receipt = log.submit(record(1)).await.unwrap();
    let is_writing = || (disk.rounds.load(SeqCst) > earlier_rounds).then_some(());
    until("the leader writes the append", is_writing).await;
    rig.node(leader).drain(leader, Duration::ZERO).await.unwrap();

    let watermark = until("the leader hands over", || released_at.get().copied()).await;
    assert_eq!(watermark, 2, "the leader has not waited for its append");
    assert_eq!(receipt.await.unwrap().offset, 1);
    check(&log, 0..2).await;
}

/// Creates the topic `log` on three nodes. Returns a node that leads at least six partitions, and those partitions.
async fn partitions_of_one_leader(rig: &LogNodes) -> (NodeId, Vec<PartitionLog>) {
    let partitions = rig.any().partitions();
    let spec = TopicSpec::new(18).replication_factor(3);
    partitions.create_topic("log", spec).await.unwrap();
    let is_whole =
        |partition: Partition<'_>| partition.leader().is_some() && partition.in_sync().count() == 3;
    let whole_map = || {
        let map = partitions.assignments();
        let are_whole = map.topic("log")?.partitions().all(is_whole);
        are_whole.then_some(map)
    };
    let map = until("all replicas are in sync", whole_map).await;
    let leader = rig.founders().max_by_key(|node| map.leaders_of(*node)).unwrap();
    let client = LogClient::from(&rig.client).with_timeout(TIMEOUT);
    let mut logs = client.partitions("log").await.unwrap();
    logs.retain(|log| map.partition("log", log.partition()).unwrap().leader() == Some(leader));
    (leader, logs)
}

/// Counts the later calls with pieces from `leader` to `follower`. Replaces the follower's check of callers.
fn count_calls(rig: &LogNodes, leader: NodeId, follower: NodeId) -> Arc<AtomicU64> {
    let calls = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&calls);
    rig.node(follower).router().check_callers(move |caller, method| {
        if caller.peer.node == leader && method == "log.replicate" {
            counted.fetch_add(1, SeqCst);
        }
        None
    });
    calls
}

/// The test has one worker thread, because two senders that run at the same time may divide a round between them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_pieces_of_a_write_round_reach_each_follower_in_one_call() {
    let rig = LogNodes::start_with(3, without_timers).await;
    let (leader, logs) = partitions_of_one_leader(&rig).await;
    // A leader stops probing its followers once they have a record.
    for log in &logs {
        log.append("first").await.unwrap();
    }

    let followers = rig.founders().filter(|node| *node != leader);
    let counters: Vec<_> = followers.map(|node| count_calls(&rig, leader, node)).collect();
    let disk = &rig.stores[&leader].disk;
    let earlier_rounds = disk.rounds.load(SeqCst);
    disk.shares_syncs.store(true, SeqCst);
    // Appends gather behind a slow write. A piece that is sent too early also has the time to get a call of its own.
    disk.append_delay_ms.store(200, SeqCst);
    let appends = logs.iter().map(|log| log.append("second"));
    try_join_all(appends).await.unwrap();

    let rounds = disk.rounds.load(SeqCst) - earlier_rounds;
    assert!(
        rounds < logs.len() as u64,
        "no two partitions have shared a round"
    );
    for counter in counters {
        let calls = counter.load(SeqCst);
        assert!((1..=rounds).contains(&calls), "{calls} calls for {rounds} rounds");
    }
}
