//! Row with round trips of 60 ms between all hosts.

use std::{
    process::Command,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rivven_cluster::{NodeId, Profile};
use tokio::time::Instant;
use xtask_scenarios::cluster_test::{
    Etcd,
    hosts::{Host, Network, require_link_programs},
};

use super::{
    connection::Connection,
    nodes::{DISK_MB, Nodes, follower},
    trial::Trial,
    work::put_load,
};
use crate::bench::{
    load,
    peers::etcd,
    raft::writes::{Counter, VALUE_BYTES, key},
};

/// Round trip between two hosts. It passes the link of each host twice.
const ROUND_TRIP_MS: u32 = 60;

/// Number of runs of `kv put`, of which the fastest counts.
const FRESH_PUTS: u32 = 3;

/// Measures writers on the host of the leader and on that of a follower, and `kv put` from a further host.
pub(super) async fn writes(trial: &mut Trial<'_>) -> Result<()> {
    require_link_programs()?;
    let network = Network::in_memory(DISK_MB)?;
    let harness = Nodes::prepare_on(&network, &trial.setup.binary)?;
    let laptop = network.add_host("laptop")?;
    let mut lines = Vec::new();
    for host in network.hosts() {
        lines.push(network.delay_line(host, ROUND_TRIP_MS / 4, 0).await?);
    }
    if let Some(peer) = trial.peer {
        let etcd = Etcd::start_all(&network, &harness.ids(), std::path::absolute(&peer.path)?)?;
        let leader = etcd.healed().await?;
        let at_leader = etcd_rate(trial, &etcd, leader).await?;
        let at_follower = etcd_rate(trial, &etcd, follower(leader)).await?;
        add_rates(trial, at_leader, at_follower);
        return Ok(());
    }
    let nodes = Nodes::found(harness, Profile::Wan).await?;
    let leader = nodes.leader().await?;
    let at_leader = node_rate(trial, &nodes, leader).await?;
    let at_follower = node_rate(trial, &nodes, follower(leader)).await?;
    add_rates(trial, at_leader, at_follower);
    for (metric, through) in [("cli leader", leader), ("cli follower", follower(leader))] {
        let time = fresh_put(&nodes, &laptop, through)?;
        trial.add(
            metric,
            time.as_secs_f64() * 1e3 / f64::from(ROUND_TRIP_MS),
            "round trips",
        );
    }
    Ok(())
}

fn add_rates(trial: &mut Trial<'_>, at_leader: f64, at_follower: f64) {
    trial.add("leader", at_leader, "1/s");
    trial.add("follower", at_follower, "1/s");
    trial.add("rate ratio", at_follower / at_leader, "x leader");
}

/// Puts per second through the admin API of a node. A `Client` would turn to the leader.
async fn node_rate(trial: &Trial<'_>, nodes: &Nodes, through: NodeId) -> Result<f64> {
    let node = nodes.harness.node(through)?;
    let idle = Arc::new(Mutex::new(
        (0..trial.size).map(|_| node.client()).collect::<Vec<_>>(),
    ));
    let counter = Counter::default();
    let results = load::run(usize::try_from(trial.size)?, trial.setup.load, move || {
        let idle = Arc::clone(&idle);
        let key = key(counter.next());
        async move {
            let client = idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let mut client = client.context("no connection")?;
            client.put(&key, Bytes::from_static(&[7; VALUE_BYTES])).await?;
            idle.lock().unwrap_or_else(PoisonError::into_inner).push(client);
            Ok(())
        }
    });
    Ok(results.await?.per_second())
}

/// Puts per second through a member of etcd.
async fn etcd_rate(trial: &Trial<'_>, etcd: &Etcd, through: NodeId) -> Result<f64> {
    let client = etcd::Client::over(etcd.connect(through).await?, &trial.tasks).await?;
    let load = put_load(
        Arc::new([Connection::Etcd(client)]),
        usize::try_from(trial.size)?,
        trial.setup.load,
    );
    Ok(load.await?.per_second())
}

/// Time from the start to the end of `rivven-node kv put`, which is given the address of one node.
fn fresh_put(nodes: &Nodes, host: &Host, through: NodeId) -> Result<Duration> {
    let mut put = Command::new(nodes.harness.binary());
    put.args([
        "kv",
        "put",
        "fresh",
        "yes",
        "--node",
        &format!("node-{through}:9093"),
    ]);
    put.arg("--tls-dir").arg(nodes.client_config(0)?.tls_dir);
    let mut fastest = Duration::MAX;
    for _ in 0..FRESH_PUTS {
        let began = Instant::now();
        host.output(&mut put)?;
        fastest = fastest.min(began.elapsed());
    }
    Ok(fastest)
}
