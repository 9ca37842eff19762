//! [`Operator`]: asks the nodes for their status, takes the actions that they advise, and checks the result.
//!
//! No step depends on the text of a message.

mod steps;
mod waiting;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_cluster::{
    ClusterHealth, HealthState, NodeId,
    advice::{Action, ActionKind},
    monitoring::{HealthFinding, ProblemKind},
};
use rivven_types::internal::SplitMix64;
use tokio::time::{Instant, sleep};

pub(crate) use self::steps::LATE_TOPIC;
use self::waiting::Waiting;
use crate::{
    Caller, Entry, Running, Site, Standing, Volume,
    ledger::{Look, Writes},
    load::Load,
};

/// Interval at which the operator asks for the status.
const INTERVAL: Duration = Duration::from_secs(1);

/// Number of reading times in which the advice must lead to a healthy cluster.
const REPAIR_READINGS: u32 = 120;

/// Number of reading times in which a cluster must reach a state that needs no action.
const WAIT_READINGS: u32 = 30;

/// Number of actions for one repair.
const MAX_ACTIONS: usize = 30;

/// Some volumes of one node.
pub(crate) type Files<S> = BTreeMap<Volume, <S as Site>::Files>;

pub(crate) struct Operator<S: Site> {
    // Fields are dropped in this order: clients and files go before their machines.
    pub(crate) load: Load,
    /// Right files that were taken from a node, and can be put back.
    pub(crate) shelf: BTreeMap<NodeId, Files<S>>,
    /// Nodes that went on writing records after their store was taken. The store that such a node uses now has newer
    /// records than the one on the shelf.
    pub(crate) wrote_to_new_store: BTreeSet<NodeId>,
    backup: Option<Backup<S::Backup>>,
    pub(crate) site: S,
    pub(crate) random: SplitMix64,
    pub(crate) doomed: Doomed,
    /// Nodes whose disks have files that the operator may remove.
    pub(crate) can_free_space: BTreeSet<NodeId>,
    pub(crate) report: Report,
    /// Founding that the operator wants.
    founding: Option<String>,
    /// Nodes that join a restored or recovered one, and the time at which the operator gets to start each.
    joins_at: BTreeMap<NodeId, Instant>,
}

#[derive(Clone)]
struct Backup<B> {
    file: B,
    last: Entry,
    /// Writes that it is known to have.
    writes: Writes,
}

/// Writes of which the mistake may have destroyed every usable copy. Only these can be given up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Doomed {
    /// All keys and commits but these; `None` for none.
    pub(crate) keys_except: Option<Writes>,
    /// All records but these; `None` for none.
    pub(crate) records_except: Option<Writes>,
}

/// Part of the [`Outcome`](crate::Outcome) that the operator knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub(crate) followed: BTreeSet<String>,
    pub(crate) actions: Vec<Action>,
    pub(crate) headline: Option<String>,
    pub(crate) accepted_losses: BTreeMap<&'static str, usize>,
}

/// Finding or error.
struct Advice {
    code: String,
    message: String,
    actions: Vec<Action>,
}

impl<S: Site> Operator<S> {
    pub(crate) fn new(site: S, seed: u64) -> Self {
        Self {
            load: Load::new(site.runtime(Caller::Modest), S::SCALE),
            shelf: BTreeMap::new(),
            wrote_to_new_store: BTreeSet::new(),
            backup: None,
            site,
            random: SplitMix64::new(seed, 3),
            doomed: Doomed::default(),
            can_free_space: BTreeSet::new(),
            report: Report::default(),
            founding: None,
            joins_at: BTreeMap::new(),
        }
    }

    /// Follows all advice, and checks that the cluster serves again, with all data and as safely as before.
    pub(crate) async fn mend(&mut self) -> Result<()> {
        let mut look = Look::default();
        // Reads find damage that nothing has met yet.
        for _ in 0..4 {
            Box::pin(self.follow_advice()).await?;
            look = self.look().await?;
            if look.is_healthy && look.keys.is_some() && look.records.is_some() {
                break;
            }
        }
        all_kept(&self.load.with_ledger(|ledger| ledger.conclude(&look)))?;
        self.report.accepted_losses = self.load.with_ledger(|ledger| ledger.accepted_losses(&look));
        self.load.served(1).await?;
        self.check_safety().await
    }

    /// Checks the rules that hold while a mistake is in place.
    pub(crate) async fn check(&mut self) -> Result<()> {
        let look = self.look().await?;
        all_kept(&self.load.with_ledger(|ledger| ledger.judge(&look)))
    }

    /// Checks that no write is missing, whatever the nodes say of their health.
    pub(crate) async fn check_all_is_kept(&mut self) -> Result<()> {
        let look = self.look().await?;
        all_kept(&self.load.with_ledger(|ledger| ledger.conclude(&look)))
    }

    /// Waits until a new cluster is healthy, and makes it the wanted one.
    pub(crate) async fn await_founding(&mut self) -> Result<()> {
        let deadline = wait_deadline::<S>();
        loop {
            self.founding = self.running(1)?.and_then(|node| node.founding);
            let nodes = self.site.nodes().into_iter();
            let mut are_ready = true;
            for node in nodes {
                are_ready &= self.running(node)?.is_some_and(|node| node.is_ready);
            }
            let health = self.site.health(1).await?;
            if are_ready && health.as_ref().is_some_and(|health| self.has_all_voters(health)) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "no cluster is founded: {health:?}");
            sleep(INTERVAL / 4).await;
        }
    }

    /// Waits until all nodes belong to an unwanted cluster.
    pub(crate) async fn await_other_founding(&mut self) -> Result<()> {
        let deadline = wait_deadline::<S>();
        while self.unwanted()? != self.site.nodes() {
            ensure!(
                Instant::now() < deadline,
                "the emptied nodes have founded no cluster"
            );
            sleep(INTERVAL / 4).await;
        }
        Ok(())
    }

    /// Waits until `status` names one of these problems.
    pub(crate) async fn await_finding(&mut self, kinds: &[ProblemKind]) -> Result<()> {
        let deadline = wait_deadline::<S>();
        while !self.has_finding(kinds).await? {
            ensure!(
                Instant::now() < deadline,
                "hidden: `status` names none of {kinds:?}"
            );
            sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Whether the `status` of a random node names one of these problems.
    pub(crate) async fn has_finding(&mut self, kinds: &[ProblemKind]) -> Result<bool> {
        let findings = self
            .any_health()
            .await?
            .into_iter()
            .flat_map(|health| health.findings);
        let is_named = |finding: &HealthFinding| finding.kind().is_some_and(|kind| kinds.contains(&kind));
        Ok(findings
            .into_iter()
            .any(|finding| is_named(&finding) || finding.effects.iter().any(is_named)))
    }

    /// Waits until all nodes have applied the writes that are acknowledged, and returns these.
    pub(crate) async fn replicated(&mut self) -> Result<Writes> {
        let written = self.load.written();
        let deadline = wait_deadline::<S>();
        loop {
            let health = self.any_health().await?;
            if health.is_some_and(|health| health.nodes.iter().all(|node| node.lag == Some(0))) {
                return Ok(written);
            }
            ensure!(
                Instant::now() < deadline,
                "the nodes do not apply the same entries"
            );
            sleep(INTERVAL / 10).await;
        }
    }

    /// Stops the nodes, all in order or all by a crash.
    pub(crate) async fn stop_somehow(&mut self, nodes: &[NodeId]) -> Result<()> {
        let is_crash = self.random.happens(0.5);
        self.site.stop(nodes, is_crash).await
    }

    /// Starts the nodes that were stopped.
    pub(crate) async fn start_stopped(&mut self) -> Result<()> {
        self.joins_at.retain(|_, at| *at > Instant::now());
        for node in self.site.nodes() {
            if !self.joins_at.contains_key(&node) {
                self.site.start(node).await?;
            }
        }
        Ok(())
    }

    pub(crate) fn shuffled_nodes(&mut self) -> Vec<NodeId> {
        let mut nodes = self.site.nodes();
        nodes.sort_by_cached_key(|_| self.random.bits());
        nodes
    }

    /// Node of the wanted cluster that is ready.
    pub(crate) fn member(&mut self) -> Result<NodeId> {
        for node in self.shuffled_nodes() {
            if self
                .running(node)?
                .is_some_and(|node| node.is_ready && node.founding == self.founding)
            {
                return Ok(node);
            }
        }
        bail!("no member is ready")
    }

    async fn follow_advice(&mut self) -> Result<()> {
        let deadline = Instant::now() + REPAIR_READINGS * S::SCALE.reading_time;
        let most_actions = self.report.actions.len() + MAX_ACTIONS;
        let mut waiting = Waiting::new(S::SCALE.reading_time, Instant::now());
        loop {
            self.start_stopped().await?;
            let advice = self.ask().await?;
            let Some(first) = advice.first() else {
                return Ok(());
            };
            ensure!(
                Instant::now() < deadline && self.report.actions.len() < most_actions,
                "advice: it leads to no healthy cluster: {}: {}",
                first.code,
                first.message
            );
            let actions = advice.iter().flat_map(|advice| &advice.actions);
            for action in waiting.due(actions, Instant::now()) {
                let advised_by = advice.iter().find(|advice| advice.actions.contains(&action));
                if self
                    .attempt(&action, advised_by.context("no advice has the action")?)
                    .await
                {
                    waiting.taken(action, Instant::now());
                    break;
                }
            }
            self.start_stopped().await?;
            sleep(INTERVAL).await;
        }
    }

    /// Returns whether the action was possible.
    async fn attempt(&mut self, action: &Action, advice: &Advice) -> bool {
        let step = steps::describe(action);
        if let Err(cause) = Box::pin(self.take(action)).await {
            self.site
                .note(&format!("the operator cannot do {step}: {cause:#}"));
            return false;
        }
        self.site.note(&format!(
            "the operator does {step}, for {}: {}",
            advice.code, advice.message
        ));
        self.site.count(&format!("{:?}", action.kind));
        self.report.followed.insert(advice.code.clone());
        self.report.actions.push(action.clone());
        true
    }

    /// Errors of the nodes that have ended, and the findings of a random node that has any. Empty if all is well.
    async fn ask(&mut self) -> Result<Vec<Advice>> {
        let mut advice = Vec::new();
        let mut findings = Vec::new();
        let mut silent = None;
        for node in self.shuffled_nodes() {
            match self.site.standing(node)? {
                Standing::Off => silent = Some(node),
                Standing::Ended(refusal) => advice.push(Advice::of_refusal(node, refusal)),
                Standing::Runs(_) if !findings.is_empty() => {}
                Standing::Runs(_) => match self.site.health(node).await? {
                    Some(health) => findings = self.read(&health),
                    None => silent = Some(node),
                },
            }
        }
        advice.extend(findings);
        if !self.unwanted()?.is_empty() && (advice.is_empty() || !self.has_wanted_data()?) {
            // Only clients notice that every node belongs to another cluster. This is the advice of the manual.
            let stop = Action::new(ActionKind::StopOtherCluster);
            advice = vec![Advice::of_operator("the nodes belong to another cluster", [stop])];
        }
        advice.extend(silent.map(|node| Advice::of_operator(&format!("node {node} does not answer"), [])));
        Ok(advice)
    }

    /// Advice that `status` shows. It prints that of an effect only if the effect is an outage.
    fn read(&mut self, health: &ClusterHealth) -> Vec<Advice> {
        self.site
            .note(&format!("node {} says: {}", health.asked, health.summary));
        if self.report.actions.is_empty() {
            self.report.headline = Some(health.summary.clone());
        }
        let causes = health
            .findings
            .iter()
            .filter(|finding| finding.state != HealthState::Healthy);
        let shown = causes.flat_map(|cause| {
            let outages = cause
                .effects
                .iter()
                .filter(|effect| effect.state == HealthState::Unhealthy);
            [cause].into_iter().chain(outages)
        });
        shown.map(Advice::of_finding).collect()
    }

    async fn look(&mut self) -> Result<Look> {
        let before = self.any_health().await?;
        let mut look = self.load.read().await?;
        if let Some(before) = before.filter(|health| health.state == HealthState::Healthy) {
            let after = self.site.health(before.asked).await?;
            look.is_healthy = after.is_some_and(|health| health.state == HealthState::Healthy);
        }
        Ok(look)
    }

    /// Checks that no advice has left the cluster with fewer voters or replicas, or with a lower minimum.
    async fn check_safety(&mut self) -> Result<()> {
        let nodes = self.site.nodes().len() as u64;
        let deadline = wait_deadline::<S>();
        loop {
            let health = self.any_health().await?;
            let is_as_safe = health.as_ref().is_some_and(|health| {
                let has_all_replicas = health.tolerance.data == Some(nodes - 1);
                let needs_two = health.tolerance.writes == Some(nodes - 2);
                self.has_all_voters(health) && has_all_replicas && needs_two
            });
            if is_as_safe {
                return Ok(());
            }
            let tolerance = health.map(|health| health.tolerance);
            ensure!(
                Instant::now() < deadline,
                "advice: it has left the cluster less safe: {tolerance:?}"
            );
            sleep(INTERVAL / 4).await;
        }
    }

    fn has_all_voters(&self, health: &ClusterHealth) -> bool {
        let roles = health
            .nodes
            .iter()
            .filter(|node| node.answers)
            .filter_map(|node| node.role.as_deref());
        let voters = roles.filter(|role| ["leader", "follower"].contains(role)).count();
        health.leader.is_some() && voters == self.site.nodes().len()
    }

    /// Status of a random node that runs.
    async fn any_health(&mut self) -> Result<Option<ClusterHealth>> {
        for node in self.shuffled_nodes() {
            if self.running(node)?.is_some() {
                return self.site.health(node).await;
            }
        }
        Ok(None)
    }

    fn running(&mut self, node: NodeId) -> Result<Option<Running>> {
        Ok(match self.site.standing(node)? {
            Standing::Runs(running) => Some(running),
            Standing::Off | Standing::Ended(_) => None,
        })
    }

    /// Running nodes of other foundings.
    fn unwanted(&mut self) -> Result<Vec<NodeId>> {
        let mut unwanted = Vec::new();
        for node in self.site.nodes() {
            let founding = self.running(node)?.and_then(|node| node.founding);
            unwanted.extend((founding.is_some() && founding != self.founding).then_some(node));
        }
        Ok(unwanted)
    }

    /// Whether a node runs that knows the topic of the wanted cluster.
    fn has_wanted_data(&mut self) -> Result<bool> {
        for node in self.site.nodes() {
            if self
                .running(node)?
                .is_some_and(|node| node.has_topic && node.founding == self.founding)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Advice {
    fn of_finding(finding: &HealthFinding) -> Self {
        Self {
            code: finding.code.clone(),
            message: format!("{}. {}", finding.title, finding.message),
            actions: finding.actions.clone(),
        }
    }

    /// An error without actions gets what a supervisor does: another start.
    fn of_refusal(node: NodeId, refusal: crate::Refusal) -> Self {
        let mut actions = refusal.actions;
        if actions.is_empty() {
            actions.push(Action::new(ActionKind::Start));
        }
        let on_node = |action: Action| match action.kind {
            ActionKind::Recover | ActionKind::RestoreBackup => action,
            _ => action.on(node),
        };
        Self {
            code: refusal.code,
            message: refusal.message,
            actions: actions.into_iter().map(on_node).collect(),
        }
    }

    fn of_operator(message: &str, actions: impl IntoIterator<Item = Action>) -> Self {
        Self {
            code: "seen-by-the-operator".to_owned(),
            message: message.to_owned(),
            actions: actions.into_iter().collect(),
        }
    }
}

fn wait_deadline<S: Site>() -> Instant {
    Instant::now() + WAIT_READINGS * S::SCALE.reading_time
}

fn all_kept(violations: &[String]) -> Result<()> {
    ensure!(violations.is_empty(), violations.join("; "));
    Ok(())
}
