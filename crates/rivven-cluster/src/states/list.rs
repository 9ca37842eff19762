//! [`StateList`]: the service that reports on all states in the cluster's log. It runs on every node.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{Arc, OnceLock},
};

use rivven_cluster_runtime::bootstrap::HostParts;

use crate::{
    Check, NodeId,
    monitoring::{ProblemKind, StateCondition, StateStatus},
    services::{
        BackupPart, Service, ServiceBudget, ServiceFinding, ServiceFuture, ServiceReport, ServiceSurvey,
    },
};

/// Replicas of one state, by node.
pub(super) type Replicas<'a> = BTreeMap<NodeId, &'a StateStatus>;

/// Service that reports on the cluster's replicated states.
///
/// In this node's status, it lists the states that this node's program does not run. In the cluster's health report, it
/// flags the states that are unavailable or have an upgrade pending.
pub(super) struct StateList {
    pub(super) node: Arc<HostParts>,
    /// Names of the states that the program runs.
    pub(super) hosted: Arc<OnceLock<Vec<String>>>,
}

impl StateList {
    fn hosted(&self) -> &[String] {
        self.hosted.get().map_or(&[], Vec::as_slice)
    }
}

impl Service for StateList {
    fn is_required(&self) -> bool {
        true
    }

    fn name(&self) -> &str {
        "rivven-state-list"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        let mut messages = Vec::new();
        let list = self.node.published.states();
        for (name, record) in list
            .records
            .iter()
            .filter(|(name, _)| !self.hosted().contains(name))
        {
            let cause = format!(
                "the program of this node does not run it; deploy one that does, or if no node runs it any more, run \
                 `rivven-node state delete {name}`"
            );
            messages.push(format!("state {name}: {cause}"));
            let mut status = StateStatus::default();
            status.name.clone_from(name);
            status.condition = StateCondition::Missing;
            status.cause = Some(cause);
            status.is_ready = true;
            status.cluster_version = record.version;
            report.built_in.states.push(status);
        }
        if !messages.is_empty() {
            report.findings.push(ServiceFinding::of(
                ProblemKind::StateMissing,
                messages.join(". Also "),
            ));
            if self.hosted().is_empty() {
                report
                    .checks
                    .push(Check::new("states", true, "nothing to wait for"));
            }
        }
        report
    }

    fn judge(&self, survey: &ServiceSurvey) -> Vec<ServiceFinding> {
        let mut states: BTreeMap<&str, Replicas<'_>> = BTreeMap::new();
        for (node, report) in &survey.reports {
            for state in &report.built_in.states {
                states.entry(&state.name).or_default().insert(*node, state);
            }
        }
        let mut findings = Vec::new();
        for (name, replicas) in &states {
            if let Some(cause) = outage(replicas, survey) {
                let mut finding = ServiceFinding::of(ProblemKind::StateUnavailable, cause);
                finding.title = Some(format!("state {name} takes no commands"));
                finding.nodes = replicas.keys().copied().collect();
                finding.needs_leader = true;
                findings.push(finding);
            }
            findings.extend(pending_upgrade(name, replicas));
        }
        findings
    }

    fn backup(&self, _is_stale: bool) -> ServiceFuture<'_, Result<Vec<BackupPart>, String>> {
        let list = self.node.published.states();
        let records = list.records.iter();
        let lacking = records.filter(|(name, record)| record.has_data && !self.hosted().contains(name));
        let cause = |name| format!("the program of this node does not run state {name}");
        let parts = lacking.map(|(name, _)| BackupPart::failed(name, cause(name)));
        Box::pin(ready(Ok(parts.collect())))
    }
}

/// Returns the reason why a replicated state cannot accept commands, or `None` if it can.
///
/// A voter that has sent no report may merely be cut off from this node. If that voter answers other nodes, it still
/// counts towards the state's quorum.
fn outage(replicas: &Replicas<'_>, survey: &ServiceSurvey) -> Option<String> {
    use StateCondition::{Behind, Founding, Serving};
    if replicas.values().any(|replica| replica.condition == Founding) {
        return Some("It is not founded yet: more than half of the voters must run it.".into());
    }
    let applying = || {
        replicas
            .values()
            .filter(|replica| matches!(replica.condition, Serving | Behind))
    };
    if applying().next().is_none() {
        return Some("No replica that answers can apply commands.".into());
    }
    let Some(informed) = applying().find(|replica| replica.leader.is_some() && !replica.voters.is_empty())
    else {
        return Some("Its Raft group has no leader.".into());
    };
    let runs = |voter: &NodeId| {
        let replica = replicas.get(voter);
        replica.map_or_else(
            || survey.cut_off.contains(voter),
            |replica| !replica.voters.is_empty(),
        )
    };
    let running = informed.voters.iter().filter(|voter| runs(voter)).count();
    let voters = informed.voters.len();
    (running <= voters / 2)
        .then(|| format!("Only {running} of its {voters} voters take part in its Raft group."))
}

fn pending_upgrade(name: &str, replicas: &Replicas<'_>) -> Option<ServiceFinding> {
    let in_use = replicas.values().map(|replica| replica.cluster_version).max()?;
    let newest = replicas.values().map(|replica| replica.version).max()?;
    if in_use == 0 || newest <= in_use {
        return None;
    }
    let upgraded = replicas.iter().filter(|(_, replica)| replica.version == newest);
    let upgraded: Vec<NodeId> = upgraded.map(|(node, _)| *node).collect();
    let noun = if upgraded.len() == 1 { "node" } else { "nodes" };
    let ids = Vec::from_iter(upgraded.iter().map(NodeId::to_string)).join(", ");
    let message = format!(
        "The program of {noun} {ids} has it. Commands that need it are refused until every member does, and until then you \
         can go back to version {in_use}. The log of a state in memory grows meanwhile."
    );
    let mut finding = ServiceFinding::of(ProblemKind::StateUpgradePending, message);
    finding.title = Some(format!("version {newest} of state {name} is not in use yet"));
    finding.nodes = upgraded;
    Some(finding)
}
