//! Simulation of a whole cluster with the example broker on top.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

#[path = "../../../crates/rivven-cluster/examples/broker"]
#[allow(
    missing_docs,
    missing_debug_implementations,
    unreachable_pub,
    clippy::cast_possible_truncation,
    clippy::missing_errors_doc,
    reason = "an example"
)]
mod example {
    pub mod broker;
    pub mod storage;
}

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use example::broker::{Append, Broker};
use rivven_cluster::{
    Client, Cluster, NodeId, Profile, StartError, Topic, TopicId, TopicSpec,
    transport::{CallCtx, CallError},
};
use rivven_sim::{Fault, Faults, Host, Node, World};
use tokio::{task::JoinSet, time::sleep};

type Program = (Cluster, Broker);

/// Acknowledged records, with their partitions.
type Acknowledged = Arc<Mutex<Vec<(u32, String)>>>;

/// Simulated time that a round of [`serves_while_a_minority_is_sick`] takes, roughly.
const ROUND_TIME: Duration = Duration::from_secs(20);

/// Time for which [`stuck_replicas_lose_nothing`] holds up replicas: longer than the broker waits for both of them.
const STUCK_TIME: Duration = Duration::from_secs(5);

async fn start(node: Node) -> Result<Program, StartError> {
    let broker = Broker::new(node.dir());
    let cluster = Cluster::start_with(node.config(), broker.clone()).await?;
    Ok((cluster, broker))
}

/// Starts a cluster with the topic `log`.
async fn found(world: &World, nodes: u64, partitions: u32) -> TopicId {
    let nodes = world.cluster(nodes, start).await;
    let spec = TopicSpec::new(partitions)
        .replication_factor(3)
        .setting("min-in-sync-replicas", "2");
    let partitions = nodes[0].cluster().unwrap().partitions();
    partitions.create_topic("log", spec).await.unwrap()
}

/// Sends a record to the leader of a partition, and keeps it if it is acknowledged.
async fn append(
    client: &Client,
    key: (TopicId, u32),
    record: String,
    acknowledged: &Acknowledged,
) -> Result<(), CallError> {
    // Longer than the broker waits for its silent replicas.
    let ctx = CallCtx::timeout(Duration::from_secs(3));
    client
        .call_leader::<Append>("log", key.1, &(key, record.clone()), ctx)
        .await?;
    acknowledged.lock().unwrap().push((key.1, record));
    Ok(())
}

/// Appends records until the world ends.
async fn write(world: World, topic: TopicId, writer: u64, acknowledged: Acknowledged) {
    let client = world.client().await;
    for number in 0.. {
        let record = format!("{writer}: {number}");
        if append(&client, (topic, 0), record, &acknowledged).await.is_ok() {
            world.trace().count("acknowledged");
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Starts three writers of partition 0, which end when the set is dropped.
fn start_writers(world: &World, topic: TopicId, acknowledged: &Acknowledged) -> JoinSet<()> {
    (1..=3)
        .map(|writer| write(world.clone(), topic, writer, Arc::clone(acknowledged)))
        .collect()
}

/// Checks that the leaders of the partitions have every acknowledged record, and returns the number of these.
async fn check_records(world: &World, topic: TopicId, acknowledged: &Acknowledged) -> usize {
    let (nodes, acknowledged): (Vec<Host<Program>>, _) =
        (world.hosts(), acknowledged.lock().unwrap().clone());
    let partitions = nodes[0].cluster().unwrap().partitions();
    for (partition, record) in &acknowledged {
        let leader = partitions.leader("log", *partition).unwrap();
        let host = nodes.iter().find(|host| host.id() == leader.node).unwrap();
        let log = host.program().unwrap().1.logs.lock((topic, *partition)).await;
        assert!(
            log.unwrap().records.contains(record),
            "record `{record}` was acknowledged and is lost"
        );
    }
    let count = acknowledged.len();
    world
        .trace()
        .event(format_args!("{count} records acknowledged, and found"));
    count
}

/// Writes through the faults for this long, and checks that no acknowledged record is lost.
///
/// # Panics
/// A record is lost, or too few were acknowledged.
pub async fn no_acknowledged_record_is_lost(world: World, nodes: u64, time: Duration, faults: Faults) {
    let (topic, acknowledged) = (found(&world, nodes, 1).await, Acknowledged::default());
    let writers = start_writers(&world, topic, &acknowledged);
    world
        .faults(faults.at_least(time.as_secs() / 4))
        .during(time)
        .await;
    drop(writers);
    let count = check_records(&world, topic, &acknowledged).await;
    let expected = usize::try_from(time.as_secs() / 2).unwrap();
    assert!(count > expected, "only {count} records acknowledged");
}

/// For about this long, holds up the logs of followers whose nodes stay healthy, then kills the leader.
///
/// A replica that misses records in a crash is elected last, so power cuts rarely expose a wrong acknowledgement. A
/// stuck replica misses records too, and is elected unless its leader has reported it.
///
/// # Panics
/// A record is lost, or too few were acknowledged.
pub async fn stuck_replicas_lose_nothing(world: World, nodes: u64, time: Duration) {
    let (topic, acknowledged) = (found(&world, nodes, 1).await, Acknowledged::default());
    let writers = start_writers(&world, topic, &acknowledged);
    let (hosts, mut chance) = (world.hosts::<Program>(), world.chance(2));
    let host = |node| hosts.iter().find(|host| host.id() == node).unwrap();
    for _ in 0..time.as_secs().div_ceil(2 * STUCK_TIME.as_secs()) {
        sleep(chance.millis(500, 1_500)).await;
        let map = hosts[0].cluster().unwrap().partitions().assignments();
        let partition = map.partition_of(topic, 0).unwrap();
        let leader = host(partition.leader().unwrap());
        let mut followers: Vec<_> = partition.replicas().filter(|node| *node != leader.id()).collect();
        chance.shuffle(&mut followers);
        followers.truncate(*chance.pick(&[1, 2]).unwrap());
        let mut stuck = Vec::new();
        for node in followers {
            let program = host(node).program().unwrap();
            stuck.push((node, program.1.logs.lock((topic, 0)).await.unwrap()));
            world.trace().count("stuck");
        }
        sleep(STUCK_TIME).await;
        let (_, last) = acknowledged.lock().unwrap().last().unwrap().clone();
        let lacking = stuck.iter().filter(|(_, log)| !log.records.contains(&last));
        let lacking: Vec<_> = lacking.map(|(node, _)| *node).collect();
        check_acknowledgement(&world, leader, topic, &lacking);
        leader.kill().await;
        drop(stuck);
        sleep(chance.millis(10, 3_000)).await;
        leader.boot().await;
        world.settle().await;
    }
    drop(writers);
    let count = check_records(&world, topic, &acknowledged).await;
    assert!(count > 10, "only {count} records acknowledged");
}

/// Checks that `leader` was allowed to acknowledge a record that the replicas `lacking` do not have.
fn check_acknowledgement(world: &World, leader: &Host<Program>, topic: TopicId, lacking: &[NodeId]) {
    let map = leader.cluster().unwrap().partitions().assignments();
    let mut in_sync = map.partition_of(topic, 0).unwrap().in_sync();
    if let Some(node) = in_sync.find(|node| lacking.contains(node)) {
        world.violation(format_args!(
            "node {node} is in sync, and lacks an acknowledged record"
        ));
    }
    if lacking.len() > 1 {
        world.violation("only the leader has an acknowledged record, and `min-in-sync-replicas` is 2");
    }
}

/// Checks progress and truth for about this long, on the default profile, and that no acknowledged record is lost.
///
/// # Panics
/// A record is lost.
pub async fn serves_while_a_minority_is_sick(world: World, nodes: u64, time: Duration, faults: Faults) {
    world.set_profile(Profile::default());
    let (topic, acknowledged) = (found(&world, nodes, 6).await, Acknowledged::default());
    let (kept, numbers) = (Arc::clone(&acknowledged), AtomicU64::new(0));
    let write = move |client: Client, topic: Topic, partition| {
        let (kept, record) = (
            Arc::clone(&kept),
            numbers.fetch_add(1, Ordering::Relaxed).to_string(),
        );
        async move { append(&client, (topic.id, partition), record, &kept).await }
    };
    let rounds = time.as_secs().div_ceil(ROUND_TIME.as_secs());
    world.faults(faults).rounds(rounds, write).await;
    if world.trace().violations().is_empty() {
        check_records(&world, topic, &acknowledged).await;
    }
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
