//! Findings about a node that has just started beside members that already ran.
//!
//! Such a node still connects and fetches entries, and the others still report their failed calls to its previous
//! process. A real fault looks the same at first. So the findings keep their codes and states, and advise to wait.

use rivven_cluster_runtime::ProblemKind;
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, survey::Survey};

/// Age from which on the faults of a node have their own titles and commands. `status` names every fault within this time.
const STARTED_S: u64 = 5;

/// Rewords each of `causes` that the start of a node explains.
pub(super) fn advise_waiting(survey: &Survey, causes: &mut [HealthFinding]) {
    let is_new = |node: &&NodeId| {
        survey
            .report(**node)
            .is_some_and(|report| report.age_s < STARTED_S)
    };
    // If all nodes are new, no previous process and no missed entries explain a finding.
    if survey.reports().all(|(_, report)| report.age_s < STARTED_S) {
        return;
    }
    for cause in causes {
        let Some(node) = suspects(cause).iter().find(is_new) else {
            continue;
        };
        let title = format!("node {node} has just started");
        let message = format!(
            "Wait some seconds. Act only if this lasts: {}. {}",
            cause.title, cause.message
        );
        *cause = cause
            .clone()
            .title(title)
            .message(message)
            .command("rivven-node status --watch");
    }
}

/// Nodes whose start would explain all of `cause`.
fn suspects(cause: &HealthFinding) -> &[NodeId] {
    match (cause.kind(), cause.nodes.as_slice()) {
        (Some(ProblemKind::FollowerStalled | ProblemKind::PeerUnreachable), node @ [_]) => node,
        (Some(ProblemKind::MemberUnreachable), ends_of_link @ [_, _]) => ends_of_link,
        // All of several cut links end at the first node.
        (Some(ProblemKind::MemberUnreachable), [first, ..]) => std::slice::from_ref(first),
        _ => &[],
    }
}
