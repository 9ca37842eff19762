//! Findings about a node that has just started while other members were already running.
//!
//! Such a node is still connecting and fetching log entries. The other members also still report their failed calls to
//! its previous process. A real fault looks the same at first, so the findings keep their codes and health states. Only
//! their text changes, to advise waiting.

use rivven_cluster_runtime::ProblemKind;
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, survey::Survey};

/// A node counts as just started for this many seconds. During this time, a finding that may be a side effect of the
/// start is reworded to advise waiting. Afterwards, the finding shows its normal title and suggested command. The time
/// is long enough for `status` to detect a real fault.
const STARTED_S: u64 = 5;

/// Rewords each finding in `causes` that may only mean that a node has just started. The new text advises the operator
/// to wait.
pub(super) fn advise_waiting(survey: &Survey, causes: &mut [HealthFinding]) {
    let is_new = |node: &&NodeId| {
        survey
            .report(**node)
            .is_some_and(|report| report.age_s < STARTED_S)
    };
    // If all nodes have just started, leave the findings unchanged. A start explains a finding only if other nodes kept
    // running in the meantime: only then can the started node have missed log entries, and only such nodes remember
    // failed calls to its previous process.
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

/// Returns the nodes whose recent start could explain the finding `cause`. Does not check whether these nodes have in
/// fact just started.
fn suspects(cause: &HealthFinding) -> &[NodeId] {
    match (cause.kind(), cause.nodes.as_slice()) {
        (Some(ProblemKind::FollowerStalled | ProblemKind::PeerUnreachable), node @ [_]) => node,
        (Some(ProblemKind::MemberUnreachable), ends_of_link @ [_, _]) => ends_of_link,
        // The finding covers several broken links that have one node in common, and lists that node first. Only that
        // node's start could explain all of the broken links.
        (Some(ProblemKind::MemberUnreachable), [first, ..]) => std::slice::from_ref(first),
        _ => &[],
    }
}
