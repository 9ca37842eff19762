//! `cargo xtask bench group`: the assignor, and the time until the partitions of a worker have a new owner.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result};
use rivven_cluster::{Client, ClientConfig, Cluster, ClusterConfig};
use rivven_group::{Claim, Groups, Subscription, Worker, assign_alike};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::report::{CommonArgs, Report};

const SHARDS: u32 = 16;

/// Time limit of anything that is awaited.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs all measurements and reports them.
pub(super) async fn main(args: &CommonArgs) -> Result<()> {
    let rounds = if args.quick { 3 } else { 21 };
    println!("group: three nodes with `profile: local` and two clients in one process, {SHARDS} shards");
    println!(
        "conditions: {}; {rounds} rounds",
        xtask_support::usage::conditions()
    );
    let mut report = Report::new("group");
    assignor(rounds, &mut report);

    let dir = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
        let node = Cluster::start(config).await?;
        rivven_group::serve(&node)?;
        nodes.push(node);
    }
    for node in &nodes {
        node.wait_ready(TIMEOUT).await?;
    }
    Box::pin(hand_overs(dir.path(), rounds, &mut report)).await?;
    for node in nodes {
        node.shutdown().await;
    }
    report.write(args)
}

fn assignor(rounds: u32, report: &mut Report) {
    let mut fresh = Vec::new();
    let mut sticky = Vec::new();
    for _ in 0..rounds {
        let mut members = vec![Vec::new(); 10_000];
        for times in [&mut fresh, &mut sticky] {
            let began = Instant::now();
            assign_alike(&mut members, 100, 1_000);
            times.push(began.elapsed());
            members.push(Vec::new());
        }
    }
    add(report, "assign 100,000 partitions to 10,000 workers", fresh, &[]);
    add(report, "assign them again for one more worker", sticky, &[]);
}

/// A second worker joins, leaves, joins again and dies. Each time ends with the last claim of the new owner.
async fn hand_overs(dir: &Path, rounds: u32, report: &mut Report) -> Result<()> {
    let connect = async || anyhow::Ok(Client::connect(ClientConfig::dev(dir)?).await?);
    let join = async |client: &Client| {
        Groups::from(client)
            .group("bench")?
            .join(Subscription::shards(SHARDS))
            .await
    };
    let client = connect().await?;
    let mut held = JoinSet::new();
    let mut stayer = join(&client).await?;
    held.extend(take(&mut stayer, SHARDS).await?.into_iter().map(hold));
    let [mut puts, mut joins, mut leaves, mut deaths] = [const { Vec::new() }; 4];
    for round in 0..rounds {
        let began = Instant::now();
        client.kv().put("reference", "value").await?;
        puts.push(began.elapsed());

        let other = connect().await?;
        let began = Instant::now();
        let mut guest = join(&other).await?;
        held.extend(take(&mut guest, SHARDS / 2).await?.into_iter().map(hold));
        joins.push(began.elapsed());

        let began = Instant::now();
        guest.leave().await?;
        held.extend(take(&mut stayer, SHARDS / 2).await?.into_iter().map(hold));
        leaves.push(began.elapsed());

        let mut guest = join(&other).await?;
        let _claims = take(&mut guest, SHARDS / 2).await?;
        // Deaths are spread over the time between two heartbeats.
        sleep(Duration::from_millis(250) * round / rounds).await;
        // The client sends no further heartbeat from the start of its shutdown.
        let began = Instant::now();
        let ((), claims) = tokio::join!(other.shutdown(), take(&mut stayer, SHARDS / 2));
        deaths.push(began.elapsed());
        held.extend(claims?.into_iter().map(hold));
    }
    let put = [("one put", milliseconds(&mut puts, 50))];
    add(report, "a worker joins", joins, &put);
    add(report, "a worker leaves", leaves, &put);
    add(report, "a worker dies, default session", deaths, &[]);
    Ok(())
}

async fn take(worker: &mut Worker, count: u32) -> Result<Vec<Claim>> {
    let mut claims = Vec::new();
    for _ in 0..count {
        claims.push(timeout(TIMEOUT, worker.next()).await.context("no claim")??);
    }
    Ok(claims)
}

async fn hold(claim: Claim) {
    claim.revoked().await;
}

fn add(report: &mut Report, case: &str, mut times: Vec<Duration>, references: &[(&'static str, f64)]) {
    report.add(case, "p50", (milliseconds(&mut times, 50), "ms"), references);
    report.add(case, "max", (milliseconds(&mut times, 100), "ms"), &[]);
}

fn milliseconds(times: &mut [Duration], percentile: usize) -> f64 {
    times.sort_unstable();
    let time = times.get(times.len().saturating_sub(1) * percentile / 100);
    time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}
