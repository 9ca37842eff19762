//! Findings about a node that has just started while other members were already running.
//!
//! Such a node is still connecting and fetching log entries. The other members also still report their failed calls to
//! its previous process. A real fault looks the same at first, so the findings keep their codes and health states. Only
//! their text changes, to advise waiting.

use rivven_cluster_runtime::ProblemKind;
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, survey::Survey};

/// A node counts as just started for this many seconds. During this time, a finding that the start could explain only
/// advises the operator to wait. Afterwards, the finding shows its normal title and suggested command. `status` needs
/// no longer than this time to detect a real fault.
const STARTED_S: u64 = 5;

/// Rewords each finding in `causes` that may only mean that a node has just started. The new text advises the operator
/// to wait.
pub(super) fn advise_waiting(survey: &Survey, causes: &mut [HealthFinding]) {
    let is_new = |node: &&NodeId| {
        survey
            .report(**node)
            .is_some_and(|report| report.age_s < STARTED_S)
    };
    // If all nodes have just started, leave the findings unchanged. No node can then have missed log entries, or
    // remember failed calls to a peer's previous process.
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

/// Returns the nodes that could have caused the finding `cause` merely by having just started.
fn suspects(cause: &HealthFinding) -> &[NodeId] {
    match (cause.kind(), cause.nodes.as_slice()) {
        (Some(ProblemKind::FollowerStalled | ProblemKind::PeerUnreachable), node @ [_]) => node,
        (Some(ProblemKind::MemberUnreachable), ends_of_link @ [_, _]) => ends_of_link,
        // This finding is about several broken links that all end at the same node, and it lists that node first. Only
        // a start of that node could explain all the links.
        (Some(ProblemKind::MemberUnreachable), [first, ..]) => std::slice::from_ref(first),
        _ => &[],
    }
}
