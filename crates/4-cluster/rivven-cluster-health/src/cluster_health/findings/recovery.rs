//! Findings about two histories: both sides of a recovery, or two clusters. One refuses writes while it reaches the other.

use std::collections::BTreeSet;

use rivven_cluster_runtime::{Action, ActionKind, HealthState, ProblemKind, founding::Sides};
use rivven_types::NodeId;

use crate::cluster_health::{
    HealthFinding,
    finding::{command_of, nodes},
    group::Group,
    survey::Survey,
};

/// Finding if a recovery has given up the history of the asked node. Everything else concerns that history.
pub(super) fn abandoned(survey: &Survey) -> Option<HealthFinding> {
    let recovered = nodes(&other_side(survey, |sides| &sides.recovered)?);
    let finding = survey
        .finding(ProblemKind::ClusterRecovered, &[survey.asked])
        .title(format!("two histories: the cluster was recovered on {recovered}, and this is the old one"))
        .message(format!(
            "This side serves only stale reads and backups while {recovered} can be reached. Stop its nodes, run \
             `rivven-node reset --data-dir DIR` on each, which keeps their records, and start them. To keep this side instead, do that \
             with {recovered}, wait 30 s, and run `rivven-node member replace ID`."
        ))
        .actions([reset(survey.asked)]);
    Some(HealthFinding {
        state: HealthState::Unhealthy,
        ..finding
    })
}

/// Finding if the cluster of the asked node gives way to another one. Everything else is an effect of that.
pub(super) fn gives_way(survey: &Survey) -> Option<HealthFinding> {
    let founding = &survey.report(survey.asked)?.founding;
    let mut own_side = survey
        .reports()
        .filter(|(_, report)| report.founding == *founding);
    let (node, comparison) = own_side.find_map(|(node, report)| Some((node, report.gives_way.as_ref()?)))?;
    let finding = survey
        .finding(ProblemKind::OtherFounding, &[node])
        .title("two histories: this cluster gives way to another one with the same authority")
        .message(comparison);
    Some(HealthFinding {
        state: HealthState::Unhealthy,
        ..finding
    })
}

/// Replaces the problems that the nodes of a recovered cluster report by a finding about the old nodes that run.
pub(super) fn name_returned(survey: &Survey, causes: &mut Vec<HealthFinding>) {
    let Some(returned) = other_side(survey, |sides| &sides.abandoned) else {
        return;
    };
    let old = nodes(&returned);
    let verb = if returned.len() == 1 { "runs" } else { "run" };
    let finding = survey
        .finding(ProblemKind::ClusterRecovered, &returned)
        .title(format!(
            "two histories: {old} {verb} with data from before the recovery"
        ))
        .message(format!(
            "Old nodes accept writes if they lose contact with this cluster. Stop {old}, run \
             `rivven-node reset --data-dir DIR` there, which keeps the records, and start again."
        ))
        .actions(returned.iter().copied().map(reset));
    causes.retain(|cause| !is_recovery(cause));
    causes.insert(0, finding);
}

/// Finding about a silent `node` that last ran with a recovered history, while the old history serves again.
///
/// It has no actions, because only a person knows whether the recovery was a mistake.
pub(super) fn stopped(survey: &Survey, group: &Group, node: NodeId) -> Option<HealthFinding> {
    let stopped = other_side(survey, |sides| &sides.stopped_recovered)?;
    // Without a leader the old history cannot replace a member.
    if !stopped.contains(&node) || group.leader.is_none() {
        return None;
    }
    let reset = command_of(&reset(node));
    let finding = survey
        .finding(ProblemKind::MemberUnreachable, &[node])
        .title(format!("node {node} does not answer, and last ran with a recovered history"))
        .message(format!(
            "If it starts with that data, this side stops serving again. To keep this side, run `{reset}` there, which \
             keeps its records, start it, and run `rivven-node member replace {node}`. To keep the recovered history \
             instead, start it as it is, and reset the nodes of this side."
        ));
    let finding = finding.command(format!("{reset} # if the recovery was a mistake"));
    Some(finding.run_on(survey.machine(node)).actions([]))
}

/// Makes a finding about two histories the headline, whatever else is wrong. `findings` are sorted, the worst first.
pub(crate) fn put_first(findings: &mut Vec<HealthFinding>) {
    let worst = findings.first().map(|first| first.state);
    let is_split =
        |finding: &HealthFinding| is_recovery(finding) || finding.kind() == Some(ProblemKind::OtherFounding);
    if let Some((at, state)) = findings.iter().position(is_split).zip(worst) {
        let finding = findings.remove(at);
        findings.insert(0, HealthFinding { state, ..finding });
    }
}

fn reset(node: NodeId) -> Action {
    Action::new(ActionKind::ResetDataDir).on(node)
}

fn is_recovery(finding: &HealthFinding) -> bool {
    finding.kind() == Some(ProblemKind::ClusterRecovered)
}

/// Peers that the nodes with the founding of the asked node name; `None` if there are none.
fn other_side(survey: &Survey, peers: fn(&Sides) -> &BTreeSet<NodeId>) -> Option<Vec<NodeId>> {
    let founding = &survey.report(survey.asked)?.founding;
    let reports = survey
        .reports()
        .filter(|(_, report)| report.founding == *founding);
    let all: BTreeSet<NodeId> = reports
        .flat_map(|(_, report)| peers(&report.sides))
        .copied()
        .collect();
    (!all.is_empty()).then(|| all.into_iter().collect())
}
