//! Findings about a node that has just started while other members were already running.
//!
//! Such a node is still connecting and fetching log entries. The other members also still report their failed calls to
//! its previous process. A real fault looks the same at first, so the findings keep their codes and health states. Only
//! their text changes, to advise waiting.

use rivven_cluster_runtime::ProblemKind;
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, survey::Survey};

/// A node counts as just started for this many seconds, and findings about the node advise waiting. Afterwards, the
/// findings get their normal titles and suggested commands. `status` detects every fault within this time.
const STARTED_S: u64 = 5;

/// Finds the entries of `causes` that may be due only to a node's recent start, and rewords them to advise waiting.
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

/// Returns the nodes whose recent start would fully explain the finding `cause`.
fn suspects(cause: &HealthFinding) -> &[NodeId] {
    match (cause.kind(), cause.nodes.as_slice()) {
        (Some(ProblemKind::FollowerStalled | ProblemKind::PeerUnreachable), node @ [_]) => node,
        (Some(ProblemKind::MemberUnreachable), ends_of_link @ [_, _]) => ends_of_link,
        // A finding about several broken links lists first the node that all these links have in common.
        (Some(ProblemKind::MemberUnreachable), [first, ..]) => std::slice::from_ref(first),
        _ => &[],
    }
}
