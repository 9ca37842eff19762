//! Rows about partitions: the cost of a leader change to a watcher, and fail-over.

use std::{io, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use rivven_admin::internal::{ChangeTopicBody, CreateTopicBody, Json, ops};
use rivven_cluster::{Client, NodeId, Profile, topics::LeaderWatch};
use rivven_node::client::AdminClient;
use tokio::{
    runtime::{Builder, Runtime},
    time::{Instant, sleep, timeout},
};
use xtask_scenarios::cluster_test::hosts::{Host, Network};
use xtask_support::usage;

use super::{
    nodes::{DISK_MB, FOUNDERS, Nodes, follower},
    trial::{STEP_LIMIT, Trial},
};

/// Number of partitions of the largest topics.
const TOPIC_PARTITIONS: u32 = 16_000;

/// Node that leads a single partition.
const NEWCOMER: NodeId = FOUNDERS as NodeId + 1;

/// Time without a change after which the partition map counts as settled.
const SETTLED: Duration = Duration::from_secs(1);

/// Interval at which a node is asked for the leaders during a fail-over.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Counts what the host of a watcher receives when a node that leads one partition of its topic is drained.
pub(super) async fn leader_change(trial: &mut Trial<'_>) -> Result<()> {
    ensure!(trial.size >= 2, "the smallest size is 2 partitions");
    let network = Network::in_memory(DISK_MB)?;
    let mut nodes = Nodes::found(Nodes::prepare_on(&network, &trial.setup.binary)?, Profile::Lan).await?;
    // The last partition is added after the newcomer, which gets it because it has no other.
    let last = trial.size - 1;
    create_topic(&nodes, "watched", last).await?;
    nodes.join(NEWCOMER).await?;
    settled(&nodes, last, 0).await?;
    let change = ChangeTopicBody {
        partitions: Some(trial.size),
        ..ChangeTopicBody::default()
    };
    let mut admin = admin(&nodes).await?;
    admin
        .send(ops::ChangeTopic {
            name: "watched".to_owned(),
            body: Json::new(&change),
        })
        .await?;
    settled(&nodes, trial.size, 0).await?;

    let host = network.add_host("watcher")?;
    let runtime = HostRuntime::start(&host)?;
    let (_client, mut watch) = runtime.watch(&nodes, "watched").await?;
    let before = watch.current();
    ensure!(
        before.leader(last)?.node == NEWCOMER,
        "the new node does not lead the new partition"
    );
    sleep(trial.setup.settle).await;
    let received = || host.inside(|| usage::received("eth0").ok_or_else(|| io::Error::other("no counters")));
    let (packets, bytes) = received()?;
    let drain = trial.tasks.spawn(async move {
        admin
            .send(ops::Drain {
                id: NEWCOMER,
                wait_ms: None,
            })
            .await
    });
    let moved = async {
        while !watch
            .current()
            .leader(last)
            .is_ok_and(|leader| leader.node != NEWCOMER)
        {
            watch.changed().await.context("the watch has ended")?;
        }
        anyhow::Ok(received()?)
    };
    let moved = timeout(STEP_LIMIT, moved).await;
    drain.await?.transpose()?;
    let (packets_after, bytes_after) = moved.context("the watcher has not seen the change")??;
    trial.add("packets", (packets_after - packets) as f64, "");
    trial.add("bytes", (bytes_after - bytes) as f64, "B");
    let after = watch.current();
    let changed = (0..trial.size)
        .filter(|n| before.leader(*n) != after.leader(*n))
        .count();
    ensure!(changed == 1, "{changed} leaders have changed instead of one");
    Ok(())
}

/// Runtime whose threads, and so the sockets of its tasks, are on a host.
struct HostRuntime(Option<Runtime>);

impl HostRuntime {
    fn start(host: &Host) -> Result<Self> {
        let runtime = host.inside(|| Builder::new_multi_thread().worker_threads(1).enable_all().build())?;
        Ok(Self(Some(runtime)))
    }

    /// Connects a client that watches the leaders of `topic`.
    async fn watch(&self, nodes: &Nodes, topic: &'static str) -> Result<(Client, LeaderWatch)> {
        let config = nodes.client_config(0)?;
        let runtime = self.0.as_ref().context("the runtime has ended")?;
        let connected = runtime.spawn(async move {
            let client = Client::connect(config).await?;
            let watch = client.watch_assignments(topic).await?;
            Ok((client, watch))
        });
        connected.await?
    }
}

impl Drop for HostRuntime {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which asynchronous code must not.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Kills a follower and then the Raft leader, and measures until both other nodes know a leader of each partition.
pub(super) async fn fail_over(trial: &mut Trial<'_>) -> Result<()> {
    let mut nodes = Nodes::start(&trial.setup.binary, trial.setup.carrier, FOUNDERS).await?;
    for first in (0..trial.size).step_by(usize::try_from(TOPIC_PARTITIONS)?) {
        create_topic(
            &nodes,
            &format!("from-{first}"),
            TOPIC_PARTITIONS.min(trial.size - first),
        )
        .await?;
    }
    for (is_leader, cpu, time) in [
        (false, "follower cpu", "follower"),
        (true, "leader cpu", "leader"),
    ] {
        nodes.harness.start_all()?;
        nodes.harness.wait_ready(&nodes.harness.ids(), STEP_LIMIT).await?;
        // Balancing stops a tenth short of equal shares.
        settled(&nodes, trial.size, trial.size / FOUNDERS * 4 / 5).await?;
        let leader = nodes.leader().await?;
        let lost = if is_leader { leader } else { follower(leader) };
        let killed = nodes.harness.node_mut(lost)?.kill()?;
        let survivors = nodes.harness.running().into_iter();
        let led = try_join_all(survivors.map(|id| led_by_others(&nodes, id, lost, trial.size)));
        let ((), cost) = trial.cost(&nodes.pids(), async { led.await.map(drop) }).await?;
        trial.add(cpu, cost.cpu_us / 1e3, "ms");
        trial.add(time, killed.elapsed().as_secs_f64() * 1e3, "ms");
    }
    trial.add_memory(&nodes.pids());
    Ok(())
}

/// Waits until node `asked` knows a leader of each partition, and none of them is `lost`.
async fn led_by_others(nodes: &Nodes, asked: NodeId, lost: NodeId, partitions: u32) -> Result<()> {
    let mut client = nodes.harness.node(asked)?.client().with_timeout(STEP_LIMIT);
    let began = Instant::now();
    loop {
        let others = client
            .send(ops::Nodes::default())
            .await?
            .nodes
            .into_iter()
            .filter(|node| node.node_id != lost);
        if others.map(|node| node.leaders).sum::<u32>() == partitions {
            return Ok(());
        }
        ensure!(began.elapsed() < STEP_LIMIT, "no fail-over after {STEP_LIMIT:?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all nodes are active and lead at least `least` of all `partitions`, and the map no longer changes.
async fn settled(nodes: &Nodes, partitions: u32, least: u32) -> Result<()> {
    let mut client = admin(nodes).await?;
    let began = Instant::now();
    let mut generation = None;
    loop {
        let body = client.send(ops::Nodes::default()).await?;
        let leaders: Vec<_> = body.nodes.iter().map(|node| node.leaders).collect();
        let active = body
            .nodes
            .iter()
            .filter(|node| node.status == "active" && node.leaders >= least);
        let is_even = active.count() == nodes.pids().len() && leaders.iter().sum::<u32>() == partitions;
        if generation.replace(body.generation) == Some(body.generation) && is_even {
            return Ok(());
        }
        ensure!(
            began.elapsed() < STEP_LIMIT * 2,
            "the leaders do not settle: {leaders:?}"
        );
        sleep(SETTLED).await;
    }
}

async fn create_topic(nodes: &Nodes, name: &str, partitions: u32) -> Result<()> {
    let topic = CreateTopicBody {
        name: name.to_owned(),
        partitions,
        replication_factor: Some(3),
        ..Default::default()
    };
    admin(nodes)
        .await?
        .send(ops::CreateTopic {
            body: Json::new(&topic),
        })
        .await?;
    Ok(())
}

/// Client of the Raft leader's admin API.
async fn admin(nodes: &Nodes) -> Result<AdminClient> {
    let leader = nodes.harness.node(nodes.leader().await?)?;
    Ok(leader.client().with_timeout(STEP_LIMIT))
}
