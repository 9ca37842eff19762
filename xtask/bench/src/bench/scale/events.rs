//! Rows about what clients notice when a member restarts or dies. One cluster and one crowd serve all events of a row.

mod caller;
mod clients;
mod cluster;
mod crowd;
mod etcd_client;
mod figures;
mod messages;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::NodeId;
use tokio::time::sleep;
use xtask_support::usage;

use self::{
    cluster::Cluster,
    crowd::Crowd,
    figures::{Change, all_written_ms, errors, latency_ms, losses, milliseconds},
    messages::{Journal, Load, Loss, Write, now},
};
use super::{
    nodes::{FOUNDERS, Nodes, follower},
    trial::{Build, Setup, Trial},
};
use crate::bench::process::raise_open_files;

pub(in crate::bench) use self::clients::main as run_clients;
pub(super) use self::figures::Summary;

/// Pause after a join, for each member.
const JOIN_PAUSE: Duration = Duration::from_millis(6);

/// Interval of the writes of a caller whose longest pause is measured.
const CALLER_INTERVAL: Duration = Duration::from_millis(5);

/// Time before a kill at which the benchmark asks for the leader.
const LEADER_LOOKUP: Duration = Duration::from_millis(100);

/// Time from a kill until all clients write.
const BURST_DELAY: Duration = Duration::from_millis(5);

/// Row of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scene {
    RollingRestart,
    LeaderKill,
    KeyPause,
    RecordPause,
    StatePause,
    ManyMembers,
    FollowerReturn,
}

impl Scene {
    pub(super) const fn applies_to_etcd(self) -> bool {
        !matches!(self, Self::RecordPause | Self::StatePause | Self::ManyMembers)
    }

    const fn load(self, setup: &Setup, size: u32) -> Load {
        let (clients, write, interval) = match self {
            Self::RollingRestart | Self::LeaderKill => (size, Write::Put, setup.put_interval),
            Self::KeyPause => (size, Write::Put, CALLER_INTERVAL),
            Self::RecordPause => (size, Write::Append, CALLER_INTERVAL),
            Self::StatePause => (size, Write::Command, CALLER_INTERVAL),
            Self::ManyMembers => (1, Write::Put, setup.put_interval),
            Self::FollowerReturn => (50, Write::Put, Duration::from_millis(50)),
        };
        Load {
            clients,
            write,
            interval,
            holds_locks: matches!(self, Self::RollingRestart | Self::LeaderKill),
        }
    }
}

/// Observations of one event.
struct Event {
    journal: Journal,
    changes: Vec<Change>,
}

/// Adds the figures of each event to `trial`, whose peer is etcd if it has one.
pub(super) async fn measure(trial: &mut Trial<'_>, scene: Scene, build: &Build) -> Result<()> {
    raise_open_files();
    let setup = trial.setup;
    let load = scene.load(setup, trial.size);
    let mut cluster = match trial.peer {
        Some(etcd) => Cluster::of_etcd(etcd).await?,
        None => Cluster::of_nodes(trial, build, load).await?,
    };
    if scene == Scene::ManyMembers {
        grow(trial, cluster.nodes()?).await?;
    }
    if scene == Scene::FollowerReturn {
        cluster.fill(trial, trial.size).await?;
        sleep(setup.settle).await;
    }
    let processes = if load.holds_locks { setup.processes } else { 1 };
    let mut crowd = Crowd::start(&build.xtask, &cluster.target(load.clients)?, load, processes).await?;
    crowd.recovered().await.context("the clients cannot begin")?;
    sleep(setup.pause).await;
    let at_rest = crowd.recovered().await?;
    trial.add("longest at rest", latency_ms(&at_rest, 1_000), "ms");
    for round in 1..=setup.rounds {
        let term = cluster.term().await?;
        let mut event = match scene {
            Scene::RollingRestart | Scene::KeyPause | Scene::RecordPause | Scene::StatePause => {
                restart_all(trial, &mut cluster, &mut crowd).await?
            }
            Scene::LeaderKill | Scene::ManyMembers => kill_leader(trial, &mut cluster, &mut crowd).await?,
            Scene::FollowerReturn => kill_follower(trial, &mut cluster, &mut crowd).await?,
        };
        if let Some((before, after)) = term.zip(cluster.term().await?) {
            trial.add("terms", after.saturating_sub(before) as f64, "");
        }
        // A holder learns of a loss up to 10 s later. That is during the next event, except after the last.
        if load.holds_locks && round == setup.rounds {
            sleep(setup.settle).await;
            event.journal.losses.extend(crowd.recovered().await?.losses);
        }
        add_figures(trial, scene, &event);
        println!(
            "  event {round}: longest {:.0} ms, {} errors, {} losses",
            latency_ms(&event.journal, 1_000),
            errors(&event.journal),
            event.journal.losses.len()
        );
    }
    Ok(())
}

/// Restarts the leader, then the follower that is left, and then the new leader. So the leader changes twice, and
/// the second time to a member that has just restarted.
async fn restart_all(trial: &Trial<'_>, cluster: &mut Cluster, crowd: &mut Crowd) -> Result<Event> {
    let mut waiting: Vec<NodeId> = (1..=FOUNDERS.into()).collect();
    let mut changes = Vec::new();
    for prefers_leader in [true, false, true].into_iter().take(trial.setup.restarts) {
        let leader = cluster.leader().await?;
        let preferred = waiting.iter().position(|id| (*id == leader) == prefers_leader);
        let member = waiting.remove(preferred.unwrap_or_default());
        let began = now();
        if trial.setup.drains {
            cluster.drain(member).await?;
        }
        let left = now();
        cluster.stop(member).await?;
        changes.extend((member == leader).then_some(Change { began, left }));
        cluster.start(member).await?;
        sleep(trial.setup.pause).await;
    }
    let journal = crowd.recovered().await?;
    Ok(Event { journal, changes })
}

/// Kills the leader. All clients write at once, since their interval would otherwise be part of the result. The
/// member starts again when all have written.
async fn kill_leader(trial: &Trial<'_>, cluster: &mut Cluster, crowd: &mut Crowd) -> Result<Event> {
    let due = now() + trial.setup.pause + LEADER_LOOKUP;
    let kill = async {
        sleep(trial.setup.pause).await;
        let leader = cluster.leader().await?;
        sleep(due.saturating_sub(now())).await;
        let killed = now();
        cluster.kill(leader)?;
        Ok((leader, killed))
    };
    let ((leader, killed), mut journal) = tokio::try_join!(kill, crowd.burst(due + BURST_DELAY))?;
    sleep(trial.setup.pause).await;
    cluster.start(leader).await?;
    journal.append(crowd.recovered().await?);
    let changes = vec![Change {
        began: killed,
        left: killed,
    }];
    Ok(Event { journal, changes })
}

/// Kills a follower, starts it again at once, and goes on for a pause after it is ready.
async fn kill_follower(trial: &Trial<'_>, cluster: &mut Cluster, crowd: &mut Crowd) -> Result<Event> {
    let member = follower(cluster.leader().await?);
    cluster.kill(member)?;
    cluster.start(member).await?;
    sleep(trial.setup.pause).await;
    Ok(Event {
        journal: crowd.recovered().await?,
        changes: Vec::new(),
    })
}

fn add_figures(trial: &mut Trial<'_>, scene: Scene, event: &Event) {
    let journal = &event.journal;
    let all_written = event
        .changes
        .iter()
        .map(|change| all_written_ms(journal, *change));
    let all_written = all_written.fold(f64::NAN, f64::max);
    trial.add("longest", latency_ms(journal, 1_000), "ms");
    trial.add("errors", errors(journal), "");
    match scene {
        Scene::RollingRestart | Scene::LeaderKill => {
            trial.add("p99", latency_ms(journal, 990), "ms");
            trial.add("all written", all_written, "ms");
            trial.add("lost locks", losses(journal, Loss::Lock), "");
            trial.add("lost leases", losses(journal, Loss::Lease), "");
            if trial.peer.is_none() {
                trial.add("lost memberships", losses(journal, Loss::Membership), "");
            }
            trial.add("watch gaps", losses(journal, Loss::Changes), "");
            trial.add("watch delay", milliseconds(journal.longest_delivery), "ms");
        }
        Scene::ManyMembers => trial.add("until a put", all_written, "ms"),
        Scene::FollowerReturn => trial.add("p99.9", latency_ms(journal, 999), "ms"),
        Scene::KeyPause | Scene::RecordPause | Scene::StatePause => {}
    }
}

/// Adds members up to the size of `trial`, and measures their CPU time while nobody calls.
async fn grow(trial: &mut Trial<'_>, nodes: &mut Nodes) -> Result<()> {
    ensure!(trial.size >= FOUNDERS, "the smallest size is {FOUNDERS} members");
    nodes.grow(trial.size, JOIN_PAUSE).await?;
    sleep(trial.setup.settle).await;
    let status = cluster::status(nodes).await?;
    let cpu_ms = |members: &[NodeId]| {
        let pids = members.iter().map(|id| nodes.harness.node(*id).ok()?.pid());
        let sum: Option<u64> = pids.map(|pid| usage::cpu_ns_of(pid?)).sum();
        sum.map_or(f64::NAN, |ns| ns as f64 / 1e6 / members.len() as f64)
    };
    let leader_before = cpu_ms(status.controller.as_slice());
    let learner_before = cpu_ms(&status.learners);
    let began = now();
    sleep(trial.setup.idle).await;
    let seconds = (now() - began).as_secs_f64();
    let leader = cpu_ms(status.controller.as_slice()) - leader_before;
    let learner = cpu_ms(&status.learners) - learner_before;
    trial.add("idle leader", leader / seconds, "ms/s");
    trial.add("idle learner", learner / seconds, "ms/s");
    Ok(())
}
