//! Findings about a node that has just started while other members were already running.
//!
//! Such a node is still connecting and fetching log entries. The other members also still report their failed calls to
//! its previous process. A real fault looks the same at first, so the findings keep their codes and health states. Only
//! their text changes, to advise waiting.

use rivven_cluster_runtime::ProblemKind;
use rivven_types::NodeId;

use crate::cluster_health::{HealthFinding, survey::Survey};

/// A node counts as just started for this many seconds. After that, its findings get their normal titles and commands.
/// `status` detects every fault within this time.
const STARTED_S: u64 = 5;

/// Rewords each finding in `causes` that the recent start of a node may explain, so that the finding advises waiting.
pub(super) fn advise_waiting(survey: &Survey, causes: &mut [HealthFinding]) {
    let is_new = |node: &&NodeId| {
        survey
            .report(**node)
            .is_some_and(|report| report.age_s < STARTED_S)
    };
    // If all nodes have just started, a finding cannot be due to failed calls to a previous process, or to missed log
    // entries. Leave the findings as they are.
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
        // If a finding covers several broken links, its first node is the end that all these links share.
        (Some(ProblemKind::MemberUnreachable), [first, ..]) => std::slice::from_ref(first),
        _ => &[],
    }
}
