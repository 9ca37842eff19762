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
    Client, Cluster, Profile, StartError, Topic, TopicId, TopicSpec,
    transport::{CallCtx, CallError},
};
use rivven_sim::{Fault, Faults, Host, Node, World};
use tokio::time::sleep;

type Program = (Cluster, Broker);

/// Acknowledged records, with their partitions.
type Acknowledged = Arc<Mutex<Vec<(u32, String)>>>;

/// Simulated time that a round of [`serves_while_a_minority_is_sick`] takes, roughly.
const ROUND_TIME: Duration = Duration::from_secs(20);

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
    let writers: Vec<_> = (1..=3)
        .map(|writer| tokio::spawn(write(world.clone(), topic, writer, Arc::clone(&acknowledged))))
        .collect();
    world
        .faults(faults.at_least(time.as_secs() / 4))
        .during(time)
        .await;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    let count = check_records(&world, topic, &acknowledged).await;
    let expected = usize::try_from(time.as_secs() / 2).unwrap();
    assert!(count > expected, "only {count} records acknowledged");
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
