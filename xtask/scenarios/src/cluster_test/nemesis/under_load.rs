//! Table of faults that only slow a node down, under load: when writes succeed again, and whether the verdict is true.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::future::join_all;
use rivven_cluster::{ClusterHealth, HealthState, NodeId};
use rivven_node::harness::until;
use tokio::time::{Instant, sleep};
use xtask_support::program::in_path;

use super::{
    checker::Checker,
    client_host::ClientHost,
    etcd::Etcd,
    fault::{Fault, Injected},
    healed, probes,
    probes::{Attempt, Probes},
    workload::{Extra, Workload},
};
use crate::cluster_test::{context::Context, output::say};

/// Seconds for which each fault is observed.
const WINDOW: u32 = 22;
/// Time within which a write counts as served.
const SERVED_WITHIN: Duration = Duration::from_secs(3);
/// Time within which it counts as prompt.
const PROMPT_WITHIN: Duration = Duration::from_secs(1);
/// Seconds for which clients must have been served, or not, before a verdict is judged.
const STEADY: usize = 5;
/// Time within which a sick node must lead nothing, and writes must be served for good.
const GIVE_WAY_LIMIT: Duration = Duration::from_secs(12);
/// Time within which a healed node gets partitions back. The controller holds them back for 5 s, and doubles that time
/// with each failure of the node, up to 320 s. One run can make the same node fail often enough to reach that maximum.
const RETURN_LIMIT: Duration = Duration::from_secs(340);
/// Size of the values of the load, and their number per second: 500 kB/s.
const VALUE_BYTES: usize = 125_000;
const VALUES_PER_SECOND: u32 = 4;
/// Number of values that the writers of an import keep on their way to the followers. Each waits for its last write.
const IMPORT_COPIES: u32 = 16;

/// Nodes that have a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sick {
    Leader,
    Follower,
    /// Nothing may move then.
    All,
}

/// Name, sick nodes, their fault, and the codes or words of which the first finding must have one.
type Row = (&'static str, Sick, Fault, &'static [&'static str]);

/// Rows whose names contain one of the `wanted` texts; all without one.
#[rustfmt::skip]
fn rows(wanted: &[String]) -> Vec<Row> {
    use Sick::{All, Follower, Leader};
    let thin = &["bandwidth-low"];
    let mut rows: Vec<Row> = vec![
        ("leader receives 2 Mbit/s", Leader, Fault::ThinInbound { kbit: 2_000 }, thin),
        ("leader's link has 5 Mbit/s", Leader, Fault::Thin { kbit: 5_000 }, thin),
        ("follower's link has 2 Mbit/s", Follower, Fault::Thin { kbit: 2_000 }, thin),
        ("leader's link is policed at 3 Mbit/s", Leader, Fault::Policed { kbit: 3_000 }, thin),
        ("import fills equal links of 20 Mbit/s", All, Fault::Thin { kbit: 20_000 }, &[]),
        ("follower's link flaps", Follower, Fault::FLAPPING, &["link-flapping"]),
        ("leader's link flaps", Leader, Fault::FLAPPING, &["link-flapping"]),
        ("leader loses 60 % of what it receives", Leader, Fault::LossyInbound { percent: 60 }, &["link-flapping", "bandwidth-low"]),
        ("leader's syncs take 0.6 s", Leader, Fault::SlowDisk, &["disk-slow"]),
        ("all syncs take 0.6 s", All, Fault::SlowDisk, &["disk-slow"]),
        ("follower's disk is read-only", Follower, Fault::ReadOnlyDisk, &["disk-hung", "stopped"]),
        ("leader has an MTU of 1,220", Leader, Fault::SmallMtu, &["MTU"]),
        ("leader has a CPU quota of 5 %", Leader, Fault::Starved, &["process-starved"]),
        ("all links reorder", All, Fault::Delayed { delay_ms: 5, jitter_ms: 4 }, &[]),
    ];
    rows.retain(|row| wanted.is_empty() || wanted.iter().any(|text| row.0.contains(text)));
    rows
}

/// Service that a request has got, the worst last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Prompt,
    Slow,
    /// Later than [`SERVED_WITHIN`], or never.
    Missing,
}

/// Service of a request that succeeds with `Ok`.
async fn service<T>(request: impl Future<Output = Attempt<T>>) -> Service {
    let begun = Instant::now();
    match (request.await, begun.elapsed()) {
        (Ok(_), took) if took <= PROMPT_WITHIN => Service::Prompt,
        (Ok(_), took) if took <= SERVED_WITHIN => Service::Slow,
        _ => Service::Missing,
    }
}

/// Verdict at the start of a second, and the worst service of the requests that began in it.
type Sample = (Option<ClusterHealth>, Service);

pub(in crate::cluster_test) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    let checker = Checker::build(context.root)?;
    super::start(context, false).await?;
    healed(context).await?;
    let clients = ClientHost::add(context, None).await?.into();
    let mut workload = Workload::start(context, &clients, Extra::Nothing, 0).await?;
    let mut faults = Vec::new();
    say("| Fault | Served after | Leads nothing after | False verdicts | First line of `status` |");
    say("|---|---|---|---|---|");
    for row in rows(&context.mistakes) {
        let found = measure(context, &row).await.context(row.0)?;
        faults.extend(found.into_iter().map(|fault| format!("{}: {fault}", row.0)));
    }
    healed(context).await?;
    workload.finish(context, &checker)?;
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    context.harness.stop_all().await
}

/// The same faults and load for etcd alone.
pub(in crate::cluster_test) async fn run_etcd(context: &mut Context<'_>) -> anyhow::Result<()> {
    let program = in_path("etcd").context("etcd is not in PATH; on Debian: apt-get install etcd-server")?;
    let ids = context.harness.ids();
    let mut etcd = Etcd::start_all(context.network()?, &ids, program)?;
    say("| Fault | etcd: served after | etcd: members whose `/health` passes |");
    say("|---|---|---|");
    for row in rows(&context.mistakes) {
        let sick = sick_nodes(&ids, etcd.healed().await?, row.1);
        let mut injected = Vec::new();
        for node in &sick {
            injected.push(
                row.2
                    .clone()
                    .inject_at(context, *node, Some(etcd.pid(*node)?))
                    .await?,
            );
        }
        let mut healthy = ids.clone();
        healthy.retain(|node| row.1 == Sick::All || !sick.contains(node));
        let put = async |node| etcd.put(&[node], VALUE_BYTES).await;
        let served = served_after(&load(&row, &healthy, put).await);
        let passing = etcd.passing_health_checks().await;
        let served = seconds(served);
        say(format_args!(
            "| {} | {served} | {passing} of {} |",
            row.0,
            ids.len()
        ));
        // Every value stays in the history of etcd, which would fill the disks.
        etcd.kill_all();
        injected
            .into_iter()
            .try_for_each(|fault| fault.heal_host(context))?;
        etcd.start_empty()?;
    }
    Ok(())
}

fn sick_nodes(all: &[NodeId], leader: NodeId, sick: Sick) -> Vec<NodeId> {
    let follower = all.iter().copied().find(|node| *node != leader);
    match sick {
        Sick::Leader => vec![leader],
        Sick::Follower => follower.into_iter().collect(),
        Sick::All => all.to_vec(),
    }
}

/// Prints a row, and returns the promises that it has broken.
async fn measure(context: &mut Context<'_>, row: &Row) -> anyhow::Result<Vec<String>> {
    let before = balanced(context).await?;
    let sick = sick_nodes(&context.harness.ids(), before.leader.unwrap_or_default(), row.1);
    let mut injected: Vec<Injected> = Vec::new();
    for node in &sick {
        injected.push(row.2.clone().inject(context, *node).await?);
    }
    let probes = probes(&context.harness, if row.1 == Sick::All { &[] } else { &injected });
    let put = async |node| {
        let mut client = probes.client(node)?.with_timeout(2 * SERVED_WITHIN);
        let written = client
            .put("bulk?timeout_ms=5000", Bytes::from(vec![b'x'; VALUE_BYTES]))
            .await;
        written.map(drop).map_err(|error| error.to_string())
    };
    let samples = (0..WINDOW).zip(probes.healthy.iter().cycle());
    let samples = join_all(samples.map(|(second, node)| sample(&probes, second, *node)));
    let (writes, mut samples) = tokio::join!(load(row, &probes.healthy, put), samples);
    let served = served_after(&writes);
    let leads = |verdict: &ClusterHealth| led(verdict).iter().any(|(node, _)| sick.contains(node));
    for (second, (verdict, service)) in (0..).zip(&mut samples) {
        *service = (*service).max(worst_in(second, &writes));
        // The partitions of a flapping leader are unreachable half of the time, so they do not count as prompt.
        if matches!(row.2, Fault::Flapping { .. }) && verdict.as_ref().is_some_and(leads) {
            *service = (*service).max(Service::Slow);
        }
    }
    let verdicts: Vec<_> = samples.iter().map(|(verdict, _)| verdict.as_ref()).collect();
    let last_led = verdicts.iter().rposition(|verdict| verdict.is_some_and(leads));
    let gave_way = last_led.map_or(0, |at| at as u64 + 1);
    let gave_way = (gave_way < WINDOW.into()).then(|| Duration::from_secs(gave_way));
    let last = verdicts
        .iter()
        .flatten()
        .last()
        .context("no node has given a verdict")?;
    let (judged, wrong) = false_verdicts(&samples);
    let moved = if row.1 == Sick::All {
        "-".into()
    } else {
        seconds(gave_way)
    };
    let name = row.0;
    let summary = &last.summary;
    let count = wrong.len();
    say(format_args!(
        "| {name} | {} | {moved} | {count} of {judged} | {summary} |",
        seconds(served)
    ));
    let is_late = |time: Option<Duration>| time.is_none_or(|time| time > GIVE_WAY_LIMIT);
    let broken = [
        (is_late(served), "writes are not served in time"),
        (
            row.1 != Sick::All && is_late(gave_way),
            "the sick node does not give way in time",
        ),
        (
            row.1 == Sick::All && led(last) != led(&before),
            "leaders have moved",
        ),
        (!names(last, &sick, row.3), "the cause is not named"),
    ];
    let broken = broken.into_iter().filter(|(is_broken, _)| *is_broken);
    let mut broken: Vec<_> = broken.map(|(_, what)| what.to_owned()).chain(wrong).collect();
    broken.extend((!broken.is_empty()).then(|| timeline(&samples, &writes)));
    for injected in injected {
        injected.heal(context).await?;
    }
    Ok(broken)
}

/// Worst service of the `writes` that began in this `second`.
fn worst_in(second: u64, writes: &[(Duration, Service)]) -> Service {
    let begun = writes.iter().filter(|(begun, _)| begun.as_secs() == second);
    begun.fold(Service::Prompt, |worst, (_, service)| worst.max(*service))
}

/// One line for each second of a fault.
fn timeline(samples: &[Sample], writes: &[(Duration, Service)]) -> String {
    let lines = (0..).zip(samples).map(|(second, (verdict, all))| {
        let large = worst_in(second, writes);
        let summary = verdict.as_ref().map(|of| &*of.summary);
        format!(
            "{second:>4}  {all:?}, {large:?}  {}",
            summary.unwrap_or("no verdict")
        )
    });
    let head = "second, service of all requests and of the large writes, verdict".to_owned();
    [head].into_iter().chain(lines).collect::<Vec<_>>().join("\n")
}

/// Waits until the cluster is healthy and every node leads a partition. Returns the verdict.
async fn balanced(context: &Context<'_>) -> anyhow::Result<ClusterHealth> {
    let probes = probes(&context.harness, &[]);
    until("every node leads partitions", RETURN_LIMIT, || async {
        sleep(Duration::from_millis(500)).await;
        let verdict = probes.verdict(1).await?;
        let counts = || verdict.nodes.iter().map(|node| node.partitions_led);
        let is_even = counts().min() > Some(0) && verdict.state == HealthState::Healthy;
        let is_even = is_even && counts().max() <= counts().min().map(|least| least + 2);
        is_even.then(|| verdict.clone()).ok_or(verdict.summary)
    })
    .await
}

/// Nodes that lead Raft or partitions, with the number of their partitions.
fn led(verdict: &ClusterHealth) -> Vec<(NodeId, u64)> {
    let rows = verdict
        .nodes
        .iter()
        .filter_map(|row| Some((row.node_id?, row.partitions_led)));
    let raft = verdict.leader.map(|leader| (leader, 0));
    rows.filter(|(_, led)| *led > 0).chain(raft).collect()
}

/// Whether the first finding is about the `sick` nodes, and has one of these codes or words.
fn names(verdict: &ClusterHealth, sick: &[NodeId], causes: &[&str]) -> bool {
    let is_named = verdict.findings.first().is_some_and(|first| {
        first.nodes == sick
            && causes
                .iter()
                .any(|cause| first.code == *cause || first.title.contains(cause))
    });
    causes.is_empty() || is_named
}

async fn sample(probes: &Probes<'_>, second: u32, asked: NodeId) -> Sample {
    sleep(Duration::from_secs(second.into())).await;
    let requests = async { tokio::try_join!(probes.key(), probes.partitions()) };
    let (verdict, service) = tokio::join!(probes.verdict(asked), service(requests));
    (verdict.ok(), service)
}

/// Number of verdicts in a steady state, and those of them that contradict the clients.
fn false_verdicts(samples: &[Sample]) -> (usize, Vec<String>) {
    let steady = samples.windows(STEADY + 1).filter_map(|window| {
        let (verdict, _) = window.last()?;
        let services = || window.iter().map(|(_, service)| *service);
        let (best, worst) = services().min().zip(services().max())?;
        let is_steady = (best == Service::Missing) == (worst == Service::Missing);
        Some((verdict.as_ref().filter(|_| is_steady)?, worst))
    });
    let wrong = steady
        .clone()
        .filter_map(|(verdict, service)| match (verdict.state, service) {
            (HealthState::Healthy, Service::Missing) => {
                Some(format!("`{}`, but requests fail", verdict.summary))
            }
            (HealthState::Unhealthy, Service::Prompt) => {
                Some(format!("`{}`, but all is served", verdict.summary))
            }
            _ => None,
        });
    (steady.count(), wrong.collect())
}

/// Writes large values through `nodes` during the window. Returns the start and the service of each.
async fn load(row: &Row, nodes: &[NodeId], put: impl AsyncFn(NodeId) -> Attempt) -> Vec<(Duration, Service)> {
    let begun = Instant::now();
    let is_import = row.1 == Sick::All && matches!(row.2, Fault::Thin { .. });
    let writer = async |(number, node): (u32, &NodeId)| {
        if !is_import {
            sleep(Duration::from_secs(number.into()) / VALUES_PER_SECOND).await;
        }
        let mut writes = Vec::new();
        while writes.is_empty() || (is_import && begun.elapsed().as_secs() < WINDOW.into()) {
            writes.push((begun.elapsed(), service(put(*node)).await));
        }
        writes
    };
    let writers = if is_import {
        IMPORT_COPIES / u32::try_from(nodes.len() - 1).unwrap_or(1)
    } else {
        WINDOW * VALUES_PER_SECOND
    };
    join_all((0..writers).zip(nodes.iter().cycle()).map(writer))
        .await
        .concat()
}

/// Time from which all `writes` were served; `None` if one in the last seconds was not.
fn served_after(writes: &[(Duration, Service)]) -> Option<Duration> {
    let missed = writes.iter().filter(|(_, service)| *service == Service::Missing);
    let after = missed.map(|(begun, _)| *begun + Duration::from_secs(1) / VALUES_PER_SECOND);
    Some(after.max().unwrap_or_default()).filter(|after| (*after + SERVED_WITHIN).as_secs() < WINDOW.into())
}

fn seconds(time: Option<Duration>) -> String {
    time.map_or_else(
        || format!("not within {WINDOW} s"),
        |time| format!("{:.1} s", time.as_secs_f64()),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_verdict_is_false_if_clients_have_got_the_opposite_for_five_seconds() {
        let count = |state: &str, served: &str| {
            let verdict: Option<ClusterHealth> = serde_json::from_value(json!({ "state": state })).ok();
            let sample = |served| {
                (
                    verdict.clone(),
                    if served == 'y' {
                        Service::Prompt
                    } else {
                        Service::Missing
                    },
                )
            };
            let (judged, wrong) = false_verdicts(&served.chars().map(sample).collect::<Vec<_>>());
            (judged, wrong.len())
        };
        assert_eq!(count("healthy", "yyyyyynnnnnnn"), (3, 2));
        assert_eq!(count("unhealthy", "yyyyyynnnnnnn"), (3, 1));
        assert_eq!(count("degraded", "yyyyyynnnnnnn"), (3, 0));
    }
}
