//! Simulation of a whole cluster with `rivven-log` on top.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod records;
mod store;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{Client, Cluster, NodeId, Profile, TopicSpec, topics::Topic};
use rivven_log::{Log, LogClient, LogObserver, LogOptions, SegmentStore};
use rivven_sim::{Fault, Faults, Host, Node, World};
use rivven_transport::LinkProfile;
use tokio::{task::JoinSet, time::sleep};

use self::{
    records::{Records, TIMEOUT},
    store::Fillable,
};

/// Simulated time that a round of [`serves_while_a_minority_is_sick`] takes, roughly.
const ROUND_TIME: Duration = Duration::from_secs(20);

/// Time for which [`stuck_replicas_lose_nothing`] holds up replicas: longer than their leader waits for them.
const STUCK_TIME: Duration = Duration::from_secs(3);

struct Broker {
    cluster: Cluster,
    observer: LogObserver,
    is_full: Arc<AtomicBool>,
}

async fn start(node: Node) -> io::Result<Broker> {
    let is_full = Arc::default();
    let mut options = LogOptions::default();
    // Small segments and frequent checkpoints, so that power cuts meet both.
    options.upkeep_interval = Duration::from_secs(2);
    let store = SegmentStore::open(node.dir())?.with_segment_bytes(16 << 10);
    let log = Log::open(Fillable(store, Arc::clone(&is_full)), options)?;
    let observer = log.observer();
    let cluster = Cluster::start_with(node.config(), log)
        .await
        .map_err(io::Error::other)?;
    Ok(Broker {
        cluster,
        observer,
        is_full,
    })
}

/// Starts a cluster with the topic `log`.
async fn found(world: &World, nodes: u64, partitions: u32) -> Records {
    let nodes = world.cluster(nodes, start).await;
    let spec = TopicSpec::new(partitions)
        .replication_factor(3)
        .setting("min-in-sync-replicas", "2");
    let partitions = nodes[0].cluster().unwrap().partitions();
    partitions.create_topic("log", spec).await.unwrap();
    Records::default()
}

/// Writes and reads through the faults for this long, and checks that no record is lost, doubled or reordered.
///
/// # Panics
/// A record is wrong, or too few were acknowledged.
pub async fn no_acknowledged_record_is_lost(world: World, nodes: u64, time: Duration, faults: Faults) {
    let records = found(&world, nodes, 1).await;
    let clients = records.start_clients(&world);
    world
        .faults(faults.at_least(time.as_secs() / 4))
        .during(time)
        .await;
    drop(clients);
    let count = records.check(&world, 1).await;
    let expected = usize::try_from(time.as_secs() / 2).unwrap();
    assert!(count > expected, "only {count} records acknowledged");
}

/// For about this long, fills the disks of followers whose nodes stay healthy, then kills or suspends the leader.
///
/// A replica that misses records in a crash is elected last, so power cuts rarely expose a wrong acknowledgement. A
/// stuck replica misses records too, and is elected unless its leader has reported it.
///
/// # Panics
/// A record is wrong, or too few were acknowledged.
pub async fn stuck_replicas_lose_nothing(world: World, nodes: u64, time: Duration) {
    let records = found(&world, nodes, 1).await;
    let clients = records.start_clients(&world);
    tokio::select! {
        biased;
        // A replica that has lost records can keep the nodes busy for ever.
        () = check_replicas(&world, &records) => return,
        () = hold_up_replicas(&world, time) => drop(clients),
    }
    let count = records.check(&world, 1).await;
    assert!(count > 10, "only {count} records acknowledged");
}

async fn hold_up_replicas(world: &World, time: Duration) {
    let hosts = world.hosts::<Broker>();
    let mut chance = world.chance(2);
    let host = |node| hosts.iter().find(|host| host.id() == node).unwrap();
    for _ in 0..time.as_secs().div_ceil(3 * STUCK_TIME.as_secs()) {
        sleep(chance.millis(500, 1_500)).await;
        let map = hosts[0].cluster().unwrap().partitions().assignments();
        let partition = map.partition("log", 0).unwrap();
        let leader = host(partition.leader().unwrap());
        let mut followers: Vec<_> = partition.replicas().filter(|node| *node != leader.id()).collect();
        chance.shuffle(&mut followers);
        followers.truncate(*chance.pick(&[1, 2]).unwrap());
        let disk_of = |node| Arc::clone(&host(node).program().unwrap().is_full);
        let disks: Vec<_> = followers.into_iter().map(disk_of).collect();
        for is_full in &disks {
            is_full.store(true, Ordering::Relaxed);
            world.trace().count("stuck");
        }
        sleep(STUCK_TIME).await;
        let is_killed = chance.percent(50);
        if is_killed {
            leader.kill().await
        } else {
            leader.pause()
        }
        disks
            .iter()
            .for_each(|is_full| is_full.store(false, Ordering::Relaxed));
        sleep(chance.millis(10, 3_000)).await;
        if is_killed {
            leader.boot().await
        } else {
            leader.resume()
        }
        world.settle().await;
    }
}

/// Checks all the time that enough replicas have the acknowledged records, and that all in-sync ones do.
async fn check_replicas(world: &World, records: &Records) {
    let hosts: Vec<Host<Broker>> = world.hosts();
    loop {
        sleep(Duration::from_millis(20)).await;
        let end = records.end();
        let mut maps = Vec::new();
        let mut lacking = Vec::<NodeId>::new();
        for broker in hosts.iter().filter_map(Host::program) {
            maps.push(broker.cluster.partitions().assignments());
            if broker
                .observer
                .replicas()
                .iter()
                .any(|replica| replica.offsets.end < end)
            {
                lacking.push(broker.cluster.node_id());
            }
        }
        let map = maps.iter().max_by_key(|map| map.generation()).unwrap();
        let partition = map.partition("log", 0).unwrap();
        if let Some(node) = partition.in_sync().find(|node| lacking.contains(node)) {
            return world.violation(format_args!(
                "node {node} is in sync, and lacks an acknowledged record"
            ));
        }
        if lacking.len() > 1 {
            return world
                .violation("only one replica has an acknowledged record, and `min-in-sync-replicas` is 2");
        }
    }
}

/// Checks progress and truth for about this long, on the default profile, and that no acknowledged record is lost.
///
/// # Panics
/// A record is wrong.
pub async fn serves_while_a_minority_is_sick(world: World, nodes: u64, time: Duration, faults: Faults) {
    world.set_profile(Profile::default());
    let records = found(&world, nodes, 6).await;
    let written = records.clone();
    let write = move |client: Client, topic: Topic, partition| {
        let records = written.clone();
        let logs = LogClient::from(&client).with_timeout(TIMEOUT);
        async move {
            let log = logs.partition(topic.name.as_str(), partition).await?;
            records.append(&log, partition).await.map(drop)
        }
    };
    let rounds = time.as_secs().div_ceil(ROUND_TIME.as_secs());
    world.faults(faults).rounds(rounds, write).await;
    if world.trace().violations().is_empty() {
        records.check(&world, 6).await;
    }
}

/// Cuts the links between three nodes during an append, too briefly for them to lose their connections.
///
/// # Panics
/// The append fails.
pub async fn append_through_short_outage(world: World) {
    world.set_profile(Profile::default());
    let records = found(&world, 3, 1).await;
    let logs = LogClient::from(&world.client().await).with_timeout(TIMEOUT);
    let log = logs.partition("log", 0).await.unwrap();
    records.append(&log, 0).await.unwrap();
    let outage = async {
        world.network().partition(&[1], &[2, 3]);
        world.network().partition(&[2], &[3]);
        sleep(Duration::from_millis(300)).await;
        world.network().heal();
    };
    tokio::join!(biased; outage, records.append(&log, 0)).1.unwrap();
    records.check(&world, 1).await;
}

/// Appends large records far faster than the links carry them, of which one is slower than the others.
///
/// # Panics
/// A replica leaves the in-sync set, a leader changes, or the links stay idle.
pub async fn large_records_are_slowed_and_cost_no_replica(world: World) {
    world.set_profile(Profile::default());
    found(&world, 3, 3).await;
    let link = |rate| LinkProfile {
        bandwidth: Some(rate),
        ..LinkProfile::default()
    };
    for (from, to, rate) in [
        (1, 2, 800_000),
        (1, 3, 500_000),
        (2, 1, 800_000),
        (2, 3, 500_000),
        (3, 1, 800_000),
        (3, 2, 800_000),
    ] {
        world.network().link(from, to, link(rate));
    }
    let written = Arc::new(AtomicU32::new(0));
    let mut writers = JoinSet::new();
    for partition in (0..3).cycle().take(36) {
        let logs = LogClient::from(&world.client().await).with_timeout(ROUND_TIME);
        let log = logs.partition("log", partition).await.unwrap();
        let written = Arc::clone(&written);
        writers.spawn(async move {
            while log.append(vec![7; 100_000]).await.is_ok() {
                written.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let partitions = world.hosts::<Broker>()[0].cluster().unwrap().partitions();
    let replicas = || {
        let map = partitions.assignments();
        let all = [0, 1, 2].map(|number| map.partition("log", number).unwrap());
        all.map(|partition| (partition.leader(), partition.in_sync().count()))
    };
    let before = replicas();
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(replicas(), before);
    }
    assert!(writers.try_join_next().is_none(), "an append has failed");
    // The links carry 180.
    assert!(written.load(Ordering::Relaxed) >= 90, "{written:?}");
}

/// Faults of the kinds in a list such as `HungDisk,Outage`; `None` if one is unknown.
#[must_use]
pub fn named(list: &str) -> Option<Faults> {
    let known = [Faults::everything().kinds(), Faults::sick().kinds()].concat();
    let find = |name| known.iter().copied().find(|kind| format!("{kind:?}") == name);
    list.split(',')
        .map(find)
        .collect::<Option<Vec<_>>>()
        .map(Faults::only)
}

/// Power cuts only, one in each second on average.
#[must_use]
pub fn kills() -> Faults {
    let kinds = [
        Fault::PowerCut,
        Fault::PowerCut,
        Fault::PowerCut,
        Fault::TornWrite,
        Fault::Blackout,
    ];
    Faults::only(kinds).every(Duration::from_secs(1))
}
