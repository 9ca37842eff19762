//! Nemesis: rounds of random faults, with checks of progress and of the verdict during each.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use rivven_cluster::{ClusterHealth, HealthState, NodeId, Profile, keys::MAX_VALUE_BYTES};
use rivven_node::harness::until;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    balancer::{Balancer, Spread},
    checker::Checker,
    client_host::ClientHost,
    entities, exactly_once,
    fault::{Fault, Injected},
    healed, probes,
    probes::{Attempt, Probes, first_success},
    records,
    schedule::{Event, Round, Schedule},
    states,
    workload::{Extra, Workload},
};
use crate::cluster_test::{
    context::{Context, STEP_LIMIT},
    output::say,
};

/// Duration of the scenario without `--duration`.
const DEFAULT_DURATION: Duration = Duration::from_secs(60);
/// Time within which keys are written and all partitions are served, on the default profile.
const PROGRESS_LIMIT: Duration = Duration::from_secs(10);
/// Additional time for clients over TCP. A client gives up a silent connection after 5 s and four round trips, and an
/// unanswered handshake after 10 s. It then waits for up to 1.6 s before it dials again.
const TCP_RECOVERY: Duration = Duration::from_secs(20);
/// Age at which the verdict must name a fault, on the default profile.
const NAMED_AFTER: Duration = Duration::from_secs(5);
/// Age at which the verdict must allow for a flapping link. The Raft leader needs several outages to recognise one, and
/// the first outages may change the leader.
const FLAPPING_KNOWN_AFTER: Duration = Duration::from_secs(12);
/// Additional time for the verdict, because all nodes share the cores of one machine.
const VERDICT_MARGIN: Duration = Duration::from_secs(3);
/// Factor of all these times while a node has the profile `wan`.
const WAN_FACTOR: u16 = 3;
/// Time after which the leases that a node with that profile has granted are known to have expired.
const WAN_LEASE_END: Duration = Duration::from_secs(7);

/// State that outlasts a round.
#[derive(Debug)]
pub(super) struct Nemesis {
    balancer: Balancer,
    schedule: Schedule,
    /// Nodes with the profile `wan`.
    wan: BTreeSet<NodeId>,
    /// Number of injected faults of each kind.
    faults: BTreeMap<String, usize>,
    named: usize,
    further_failures: usize,
}

/// With states or entities, the nodes are upgraded at the end.
pub(in crate::cluster_test) async fn run(context: &mut Context<'_>, extra: Extra) -> anyhow::Result<()> {
    run_behind(context, extra, Spread::InTurn).await
}

pub(in crate::cluster_test) async fn run_behind(
    context: &mut Context<'_>,
    extra: Extra,
    spread: Spread,
) -> anyhow::Result<()> {
    match extra {
        Extra::States => states::install(context)?,
        Extra::Records | Extra::RecordsAndLocks => records::enable(context)?,
        Extra::Everything => context.install(super::every_service::PROGRAM)?,
        Extra::CountedRecords => context.install(exactly_once::PROGRAM)?,
        Extra::Shards => context.install(super::carts::PROGRAM)?,
        Extra::Entities => entities::install(context)?,
        Extra::Nothing => {}
    }
    let balancer = Balancer::start(context, spread)?;
    let checker = Checker::build(context.root)?;
    let lease_reads = context.choose(2) == 0;
    super::start(context, lease_reads).await?;
    let duration = context.duration.unwrap_or(DEFAULT_DURATION);
    let clients = ClientHost::add(context, Some(balancer.address())).await?.into();
    let mut nemesis = Nemesis::new(context, balancer);
    if extra.has_records() {
        records::require_majority(context).await?;
    }
    healed(context).await?;
    let mut workload = Workload::start(context, &clients, extra, 0).await?;
    let began = Instant::now();
    if extra == Extra::Entities {
        for (node, fault) in entities::faults(context) {
            nemesis.strike(context, &workload, node, fault).await?;
        }
        if let Some(rest) = duration.checked_sub(began.elapsed()) {
            nemesis.run(context, &workload, rest).await?;
        }
        let await_progress = async || workload.await_writes().await;
        Box::pin(entities::upgrade(context, &clients, await_progress)).await?;
    } else {
        nemesis.run(context, &workload, duration).await?;
    }
    if extra == Extra::States {
        states::upgrade(context).await?;
        let commands = workload.commands().into_iter().min().unwrap_or_default();
        context.floor(
            "commands of each state",
            usize::try_from(commands)?,
            usize::try_from(began.elapsed().as_secs())?,
        )?;
    }
    workload.finish(context, &checker)?;
    nemesis.finish(context);
    context.harness.stop_all().await
}

impl Nemesis {
    pub(super) fn new(context: &mut Context<'_>, balancer: Balancer) -> Self {
        Self {
            balancer,
            schedule: Schedule::new(context.choose(u64::MAX), context.harness.ids()),
            wan: BTreeSet::new(),
            faults: BTreeMap::new(),
            named: 0,
            further_failures: 0,
        }
    }

    /// Plays rounds for `duration`, and at least until the verdict has named a fault. Leaves the cluster healthy.
    pub(super) async fn run(
        &mut self,
        context: &mut Context<'_>,
        workload: &Workload,
        duration: Duration,
    ) -> anyhow::Result<()> {
        let mut leader = healed(context).await?;
        let began = Instant::now();
        let named_before = self.named;
        while began.elapsed() < duration || self.named == named_before {
            let round = self.schedule.round(leader);
            say(format_args!(
                "{:>6} s  leader {leader}, {round}",
                began.elapsed().as_secs()
            ));
            self.play(context, workload, &round)
                .await
                .with_context(|| round.to_string())?;
            leader = healed(context).await.with_context(|| format!("after {round}"))?;
        }
        Ok(())
    }

    /// Keeps one fault in place until the other nodes have taken over. Leaves the cluster healthy.
    async fn strike(
        &mut self,
        context: &mut Context<'_>,
        workload: &Workload,
        node: NodeId,
        fault: Fault,
    ) -> anyhow::Result<()> {
        let title = format!("node {node} {fault:?}");
        say(&title);
        self.count(&fault);
        let sick = [fault.inject(context, node).await?];
        // The first check may count writes that were answered before the fault.
        for _ in 0..2 {
            let progress = self.progress(context, workload, &sick).await;
            progress.with_context(|| title.clone())?;
        }
        let [injected] = sick;
        injected.heal(context).await?;
        healed(context).await.with_context(|| format!("after {title}"))?;
        Ok(())
    }

    /// Stops the balancer, and records the counts of all rounds. Returns the number of faults of each kind.
    pub(super) fn finish(self, context: &mut Context<'_>) -> BTreeMap<String, usize> {
        context.facts.count("faults", self.faults.values().sum());
        context.facts.count("named", self.named);
        context.facts.count("further failures", self.further_failures);
        self.balancer.finish(context);
        self.faults
    }

    async fn play(
        &mut self,
        context: &mut Context<'_>,
        workload: &Workload,
        round: &Round,
    ) -> anyhow::Result<()> {
        self.disturb(context, round.before).await?;
        workload.set_time_factor(self.time_factor().into());
        let mut links = Vec::new();
        let mut sick = Vec::new();
        let mut healthy = context.harness.ids();
        healthy.retain(|node| round.sick.iter().all(|(sick, _)| sick != node));
        // The balancer can hit only clients that have recovered from the previous round and from the event.
        self.progress_over_tcp(workload)
            .await
            .context("before the faults")?;
        self.balancer.disturb(&healthy).await?;
        for node in healthy {
            for fault in &round.links {
                links.push(fault.clone().inject(context, node).await?);
            }
        }
        for (node, fault) in &round.sick {
            let fault = fault.stretched(self.time_factor());
            sick.push(fault.inject(context, *node).await?);
        }
        let injected = Instant::now();
        for fault in sick.iter().map(|sick| &sick.fault).chain(&round.links) {
            self.count(fault);
        }
        self.progress(context, workload, &sick).await?;
        sleep_until(injected + self.scaled(NAMED_AFTER)).await;
        let mut verdict = self.truth(context, &sick, round.victim).await?;
        if round.large_value {
            large_value(&probes(&context.harness, &sick)).await?;
        }
        // A fault may need seconds to stop the cluster. The first check of progress leaves out the clients over TCP:
        // they need seconds to find their dead connections, which would give the verdict that much more time.
        let ((), over_tcp) = tokio::try_join!(
            Box::pin(self.progress(context, workload, &sick)),
            Box::pin(self.progress_over_tcp(workload))
        )?;
        context.facts.time("over TCP", over_tcp);
        let flaps = |sick: &Injected| matches!(sick.fault, Fault::Flapping { .. });
        if verdict.tolerance.failures >= Some(1) && sick.iter().any(flaps) {
            sleep_until(injected + self.scaled(FLAPPING_KNOWN_AFTER)).await;
            verdict = self.truth(context, &sick, round.victim).await?;
        }
        if verdict.tolerance.failures >= Some(1) {
            self.further_failures += 1;
            sick.push(Fault::Killed.inject(context, round.victim).await?);
            let progress = self.progress(context, workload, &sick).await;
            progress
                .with_context(|| format!("node {} was killed after `{}`", round.victim, verdict.summary))?;
        }
        self.balancer.await_idle_drop().await?;
        self.balancer.heal();
        // Changes of the membership come last, because they need the other nodes.
        sick.sort_by_key(|sick| sick.fault == Fault::LostDisk);
        for injected in links.into_iter().chain(sick) {
            injected.heal(context).await?;
        }
        Ok(())
    }

    async fn disturb(&mut self, context: &mut Context<'_>, event: Event) -> anyhow::Result<()> {
        match event {
            Event::Nothing => return Ok(()),
            Event::Outage { ms } => {
                context
                    .network()?
                    .outage(sleep(Duration::from_millis(ms)))
                    .await?
            }
            Event::PowerCut => context.power_cut()?,
            Event::Profile(node, profile) => {
                context.harness.configure(node, |config| {
                    config.profile = profile;
                    Ok(())
                })?;
                context.restart(node)?;
                if profile == Profile::Wan {
                    self.wan.insert(node);
                } else if self.wan.remove(&node) {
                    healed(context).await?;
                    sleep(WAN_LEASE_END).await;
                }
            }
        }
        self.count(&event);
        healed(context).await.map(drop)
    }

    /// Counts a fault or an event under the name of its variant.
    fn count(&mut self, fault: &impl Debug) {
        let kind = format!("{fault:?}")
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect();
        *self.faults.entry(kind).or_default() += 1;
    }

    fn scaled(&self, time: Duration) -> Duration {
        time * self.time_factor().into()
    }

    fn time_factor(&self) -> u16 {
        if self.wan.is_empty() { 1 } else { WAN_FACTOR }
    }

    /// Checks that keys are written, all partitions are served, and all states or partitions take writes.
    async fn progress(
        &self,
        context: &mut Context<'_>,
        workload: &Workload,
        sick: &[Injected],
    ) -> anyhow::Result<()> {
        let probes = probes(&context.harness, sick);
        let limit = self.scaled(PROGRESS_LIMIT);
        let before = workload.commands();
        let applied = || async { workload.has_written_since(&before) };
        let (states, keys, partitions) = tokio::join!(
            first_success(limit, applied),
            first_success(limit, || probes.key()),
            first_success(limit, || probes.partitions())
        );
        let keys = keys.map_err(|error| anyhow!("keys are written: {error}"))?;
        let partitions = partitions.map_err(|error| anyhow!("partitions are served: {error}"))?;
        let states = states.map_err(|error| anyhow!("all states or partitions take writes: {error}"))?;
        if !before.is_empty() {
            context.facts.time("own writes", states);
        }
        context.facts.time("keys", keys);
        context.facts.time("partitions", partitions);
        Ok(())
    }

    /// Checks that the busy clients over TCP get answers about keys, and that their states or partitions take writes.
    /// Returns the time that this has taken.
    async fn progress_over_tcp(&self, workload: &Workload) -> anyhow::Result<Duration> {
        let limit = self.scaled(PROGRESS_LIMIT) + TCP_RECOVERY;
        let before = workload.tcp_counts().operations();
        let served = || async { workload.has_served_tcp_since(&before) };
        let time = first_success(limit, served).await;
        time.map_err(|error| anyhow!("clients over TCP are served: {error}"))
    }

    /// Checks that the verdict of the healthy node `asked` names every fault, and that HEALTHY is true. Returns it.
    async fn truth(
        &mut self,
        context: &Context<'_>,
        sick: &[Injected],
        asked: NodeId,
    ) -> anyhow::Result<ClusterHealth> {
        let probes = probes(&context.harness, sick);
        let verdict = until("the verdict names every fault", VERDICT_MARGIN, || async {
            let verdict = probes.verdict(asked).await?;
            let tolerated = |sick: &Injected| {
                let judges = match sick.fault {
                    Fault::Delayed { .. } => &probes.healthy[..],
                    Fault::SlowDisk if verdict.leader.is_some() => verdict.leader.as_slice(),
                    _ => return false,
                };
                judges
                    .iter()
                    .chain([&sick.node])
                    .all(|node| self.wan.contains(node))
            };
            for injected in sick.iter().filter(|sick| !tolerated(sick)) {
                names(&verdict, injected.node, &injected.fault)?;
            }
            Ok(verdict)
        })
        .await?;
        self.named += sick.iter().filter(|sick| !sick.fault.causes().is_empty()).count();
        if verdict.state == HealthState::Healthy {
            let served = tokio::try_join!(probes.key(), probes.partitions());
            served.map_err(|error| anyhow!("`{}`, but {error}", verdict.summary))?;
        }
        Ok(verdict)
    }
}

/// Checks that `verdict` has a finding with the node and the cause of a fault that needs one.
fn names(verdict: &ClusterHealth, node: NodeId, fault: &Fault) -> Attempt {
    let causes = fault.causes();
    let mut findings = verdict.findings.iter();
    let named = findings.any(|finding| finding.nodes.contains(&node) && causes.contains(&&*finding.code));
    if causes.is_empty() || named && verdict.state != HealthState::Healthy {
        return Ok(());
    }
    let found = verdict
        .findings
        .iter()
        .map(|finding| (&finding.code, &finding.nodes, &finding.message));
    Err(format!(
        "node {node} lacks one of {causes:?} in {:?}: {}",
        found.collect::<Vec<_>>(),
        verdict.summary
    ))
}

/// Writes a value of the largest size through the healthy nodes, one after the other until one acknowledges it.
async fn large_value(probes: &Probes<'_>) -> anyhow::Result<()> {
    let value = Bytes::from(vec![b'x'; MAX_VALUE_BYTES]);
    let mut last = Ok(());
    for node in &probes.healthy {
        let mut client = probes.harness.node(*node)?.client().with_timeout(STEP_LIMIT);
        let path = format!("large?timeout_ms={}", STEP_LIMIT.as_millis());
        last = client.put(&path, value.clone()).await.map(drop);
        if last.is_ok() {
            break;
        }
    }
    last.context("a value of the largest size is written")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn accepts(state: &str, code: &str, node: NodeId) -> bool {
        let verdict = json!({ "state": state, "findings": [{ "code": code, "nodes": [node] }] });
        names(&serde_json::from_value(verdict).unwrap(), 2, &Fault::HungDisk).is_ok()
    }

    #[test]
    fn a_verdict_needs_the_right_state_cause_and_node() {
        assert!(accepts("degraded", "disk-hung", 2));
        assert!(!accepts("healthy", "disk-hung", 2));
        assert!(!accepts("degraded", "node-down", 2));
        assert!(!accepts("degraded", "disk-hung", 3));
    }
}
