//! Findings about nodes that are running out of space, and advice on a rebalance that would free space on them.

use rivven_cluster_runtime::{Action, ActionKind, ProblemKind};
use rivven_partition::NodeProgress;
use rivven_types::{NodeId, internal::rounded_size};

use super::{HealthFinding, finding::command_of, survey::Survey};

/// Whether any node is short of space. Only then is a rebalance plan worth computing.
pub(super) fn is_short(survey: &Survey) -> bool {
    let mut problems = survey.reports().flat_map(|(_, report)| &report.problems);
    problems.any(|problem| problem.kind() == Some(ProblemKind::StoreNearlyFull))
        || unwarned(survey).next().is_some()
}

/// Nodes whose replica sizes show that they are nearly full, but that cannot raise this warning themselves. A node
/// cannot raise it if its data plane does not report the storage usage in the node's status.
fn unwarned(survey: &Survey) -> impl Iterator<Item = &NodeProgress> {
    let has_no_store = |node| {
        survey
            .report(node)
            .is_some_and(|report| report.built_in.store.is_none())
    };
    survey
        .progress
        .iter()
        .filter(move |row| row.is_nearly_full() && has_no_store(row.node))
}

/// Adds a warning for each nearly full node that has no warning yet. If a rebalance would help, it is listed before the
/// other remedies, because a rebalance deletes nothing.
pub(super) fn add(survey: &Survey, findings: &mut Vec<HealthFinding>) {
    let kind = ProblemKind::StoreNearlyFull;
    for row in unwarned(survey) {
        if findings
            .iter()
            .any(|found| found.kind() == Some(kind) && found.nodes == [row.node])
        {
            continue;
        }
        let message = format!(
            "its replicas take {} of {}. Enlarge its storage, or keep less data",
            rounded_size(row.bytes),
            rounded_size(row.capacity_bytes.unwrap_or(0))
        );
        let title = format!("node {}: its storage is nearly full", row.node);
        findings.push(survey.finding(kind, &[row.node]).title(title).message(message));
    }
    for finding in findings {
        let frees = |action: &Action| matches!(action.kind, ActionKind::FreeSpace | ActionKind::ChangeTopic);
        let is_of_plane = matches!(
            finding.kind(),
            Some(ProblemKind::PlaneImpaired | ProblemKind::PlaneCannotServe)
        );
        let lacks_room = finding.kind() == Some(kind) || is_of_plane && finding.actions.iter().any(frees);
        if let Some(node) = finding.nodes.first().copied().filter(|_| lacks_room) {
            offer(survey, node, finding);
        }
    }
}

fn offer(survey: &Survey, node: NodeId, finding: &mut HealthFinding) {
    // Check whether running moves are already taking more than 5 % of the data off this node. If so, the advice is to
    // wait for those moves instead of starting a rebalance.
    let leaving = survey
        .progress
        .iter()
        .find(|row| row.node == node && row.leaving_bytes > row.bytes / 20);
    let mut planned = survey.plan.iter().flat_map(|plan| &plan.nodes);
    let advice = if let Some(row) = leaving {
        "rivven-node rebalance status".clone_into(&mut finding.command);
        format!(
            "But first wait for the {} that are moving to other nodes",
            rounded_size(row.leaving_bytes)
        )
    } else if let Some(planned) = planned.find(|planned| planned.node == node && planned.is_relieved()) {
        let action = Action::new(ActionKind::Rebalance);
        finding.command = command_of(&action);
        finding.actions.insert(0, action);
        format!(
            "But first use the room of other nodes: a rebalance takes {} off this one, and deletes nothing. \
             `rivven-node rebalance plan` shows it",
            rounded_size(planned.bytes_before - planned.bytes_after)
        )
    } else {
        return;
    };
    finding.run_on = None;
    finding.message = format!("{}. {advice}", finding.message.trim_end_matches('.'));
}
