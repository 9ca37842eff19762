//! Planned stops of nodes that hold records.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster::{Cluster, DataPlane, Lead, NodeId, Profile, Release, Replica, TopicSpec};
use rivven_log::{Log, LogClient, LogOptions, PartitionLog, SegmentStore};
use rivven_sim::{Host, Node, World, run};
use tokio::time::{Instant, sleep};

/// Longest time that an append may take during a planned restart.
const MAX_PAUSE: Duration = Duration::from_millis(100);

const TIMEOUT: Duration = Duration::from_secs(20);

async fn start(node: Node) -> io::Result<Cluster> {
    let log = Log::open(SegmentStore::open(node.dir())?, LogOptions::default())?;
    let started = Cluster::start_with(node.config(), log).await;
    started.map_err(io::Error::other)
}

/// Starts nodes with the topic `log`, of which each node has every partition. Returns once all are in sync.
async fn found(world: &World, nodes: u8, partitions: u32, minimum: u8) -> Vec<Host<Cluster>> {
    world.set_profile(Profile::default());
    let hosts = world.cluster(nodes.into(), start).await;
    let spec = TopicSpec::new(partitions)
        .replication_factor(nodes.into())
        .setting("min-in-sync-replicas", minimum.to_string());
    let manager = hosts[0].cluster().unwrap().partitions();
    manager.create_topic("log", spec).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    hosts
}

/// In-sync replicas of each partition, in ascending order, as `host` knows them.
fn in_sync(host: &Host<Cluster>) -> Vec<Vec<NodeId>> {
    let map = host.cluster().unwrap().partitions().assignments();
    let partitions = (0..).map_while(|number| map.partition("log", number));
    let mut sets = Vec::from_iter(partitions.map(|partition| Vec::from_iter(partition.in_sync())));
    sets.iter_mut().for_each(|set| set.sort_unstable());
    assert!(!sets.is_empty());
    sets
}

/// Appends one record after the other until `is_over` is set. Returns the longest time of an append.
async fn append_until(log: &PartitionLog, is_over: &AtomicBool) -> Duration {
    let mut longest = Duration::ZERO;
    let mut last = log.append("first").await.unwrap();
    while !is_over.load(Relaxed) {
        sleep(Duration::from_millis(20)).await;
        let began = Instant::now();
        let offset = log.append("record").await.unwrap();
        longest = longest.max(began.elapsed());
        assert_eq!(offset, last + 1, "a record is lost or doubled");
        last = offset;
    }
    longest
}

async fn restart(host: &Host<Cluster>, drains_first: bool) {
    if drains_first {
        let status = host.cluster().unwrap().drain(host.id(), TIMEOUT).await.unwrap();
        assert!(status.is_safe_to_stop(), "{status:?}");
    }
    host.stop().await;
    sleep(Duration::from_secs(2)).await;
    host.boot().await;
    host.cluster().unwrap().wait_ready(TIMEOUT).await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    loop {
        sleep(Duration::from_millis(500)).await;
        if in_sync(host).iter().all(|set| set.len() == 3) {
            return;
        }
        assert!(Instant::now() < deadline, "{:?}", in_sync(host));
    }
}

#[test]
fn appends_hardly_pause_in_a_planned_restart() {
    run(0, async |world| {
        let hosts = found(&world, 3, 3, 2).await;
        let client = world.client().await;
        let logs = LogClient::from(&client).partitions("log").await.unwrap();
        let mut pauses = Vec::new();
        join_all(logs.iter().map(|log| log.append("warm"))).await;
        for host in &hosts {
            let is_over = AtomicBool::new(false);
            let restarted = async {
                sleep(MAX_PAUSE).await;
                restart(host, host.id() == 2).await;
                is_over.store(true, Relaxed);
            };
            let appends = join_all(logs.iter().map(|log| append_until(log, &is_over)));
            pauses.extend(tokio::join!(biased; restarted, appends).1);
        }
        assert!(pauses.iter().all(|pause| *pause < MAX_PAUSE), "{pauses:?}");
    });
}

#[test]
fn a_stopped_node_has_left_idle_partitions_and_is_not_taken_back() {
    run(0, async |world| {
        let hosts = found(&world, 3, 30, 2).await;
        hosts[2].stop().await;
        for _ in 0..300 {
            assert_eq!(in_sync(&hosts[0]), vec![[1, 2]; 30]);
            sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
fn nodes_that_stop_at_once_keep_the_minimum() {
    run(0, async |world| {
        let hosts = found(&world, 5, 5, 4).await;
        tokio::join!(biased; hosts[3].stop(), hosts[4].stop());
        let sets = in_sync(&hosts[0]);
        assert!(sets.iter().all(|set| set.len() >= 4), "{sets:?}");
    });
}

#[test]
fn a_node_whose_stop_ends_the_quorum_stays_in_sync_and_can_lead_later() {
    run(0, async |world| {
        let hosts = found(&world, 3, 3, 1).await;
        for host in hosts.iter().rev() {
            host.stop().await;
        }
        // The node that has stopped last stays away.
        hosts[1].boot().await;
        hosts[2].boot().await;
        let client = world.client().await;
        let logs = LogClient::from(&client).with_timeout(TIMEOUT);
        for log in logs.partitions("log").await.unwrap() {
            log.append("record").await.unwrap();
        }
        hosts[0].boot().await;
    });
}

/// Data plane of a program whose replicas catch up in no time.
struct Eager;

impl DataPlane for Eager {
    async fn lead(&self, lead: &Lead) {
        let lead = lead.clone();
        tokio::spawn(async move {
            while let Some(late) = lead.late().await {
                drop(lead.report(&[lead.in_sync(), late].concat()).await);
            }
        });
    }

    async fn release(&self, _: &Release) {}

    async fn close(&self, _: &Replica) {}
}

#[test]
fn an_own_data_plane_takes_back_a_drained_node_but_not_one_that_stops() {
    run(0, async |world| {
        world.set_profile(Profile::default());
        let start = |node: Node| Cluster::start_with(node.config(), Eager);
        let hosts = world.cluster(3, start).await;
        let first = hosts[0].cluster().unwrap();
        let spec = TopicSpec::new(3).replication_factor(3);
        first.partitions().create_topic("log", spec).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        hosts[2].stop().await;
        sleep(MAX_PAUSE).await;
        assert_eq!(in_sync(&hosts[0]), [[1, 2]; 3]);

        hosts[2].boot().await;
        let third = hosts[2].cluster().unwrap();
        while first
            .partitions()
            .assignments()
            .node(3)
            .unwrap()
            .registration
            .start()
            != third.me()
        {
            sleep(Duration::from_millis(1)).await;
        }
        first.drain(3, Duration::ZERO).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(in_sync(&hosts[0]), [[1, 2, 3]; 3]);
    });
}
