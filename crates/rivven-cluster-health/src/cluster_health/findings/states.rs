//! Findings about the states of `rivven-state` that need the reports of all their replicas.

use std::collections::BTreeMap;

use rivven_cluster_runtime::{ProblemKind, StateCondition, StateStatus};
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, group::Group, nodes, survey::Survey};

/// Replicas of one state, by node.
type Replicas<'a> = BTreeMap<NodeId, &'a StateStatus>;

pub(super) fn of(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let mut states: BTreeMap<&str, Replicas<'_>> = BTreeMap::new();
    for (node, report) in survey.reports().filter(|(node, _)| group.contains(*node)) {
        for state in &report.states {
            states.entry(&state.name).or_default().insert(node, state);
        }
    }
    let mut findings = Vec::new();
    for (name, replicas) in &states {
        // Without a leader of the cluster, another finding says that nothing is served.
        let cause = outage(replicas, |node| survey.is_cut_off(node)).filter(|_| group.leader.is_some());
        findings.extend(cause.map(|cause| {
            let concerned: Vec<NodeId> = replicas.keys().copied().collect();
            let finding = HealthFinding::of(ProblemKind::StateUnavailable, &concerned);
            finding
                .title(format!("state {name} takes no commands"))
                .message(cause)
        }));
        findings.extend(pending_upgrade(name, replicas));
    }
    findings
}

/// Reason why a state takes no commands. Voters that answer only other nodes count as running.
fn outage(replicas: &Replicas<'_>, is_cut_off: impl Fn(NodeId) -> bool) -> Option<String> {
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
        replica.map_or_else(|| is_cut_off(*voter), |replica| !replica.voters.is_empty())
    };
    let running = informed.voters.iter().filter(|voter| runs(voter)).count();
    let voters = informed.voters.len();
    (running <= voters / 2)
        .then(|| format!("Only {running} of its {voters} voters take part in its Raft group."))
}

fn pending_upgrade(name: &str, replicas: &Replicas<'_>) -> Option<HealthFinding> {
    let in_use = replicas.values().map(|replica| replica.cluster_version).max()?;
    let newest = replicas.values().map(|replica| replica.version).max()?;
    let upgraded = replicas.iter().filter(|(_, replica)| replica.version == newest);
    let upgraded: Vec<NodeId> = upgraded.map(|(node, _)| *node).collect();
    (in_use > 0 && newest > in_use).then(|| {
        HealthFinding::of(ProblemKind::StateUpgradePending, &upgraded)
            .title(format!("version {newest} of state {name} is not in use yet"))
            .message(format!(
                "The program of {} has it. Commands that need it are refused until every member does, and until then you \
                 can go back to version {in_use}. The log of a state in memory grows meanwhile.",
                nodes(&upgraded)
            ))
    })
}
