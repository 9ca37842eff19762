//! Completes the actions that health findings suggest to the operator. Adds missing details, and removes each action
//! that another finding makes unsafe.

use rivven_cluster_runtime::{ActionKind, ProblemKind};
use rivven_types::NodeId;

use super::{HealthFinding, survey::Survey};

/// Adjusts the suggested actions of `findings`, so that an operator can safely take them one by one.
///
/// Call this function before the findings that are only symptoms are merged into the findings of their causes.
pub(super) fn complete(survey: &Survey, findings: &mut [HealthFinding]) {
    let all = findings.iter().flat_map(|finding| &finding.actions);
    let kept_running = all.filter(|action| action.kind == ActionKind::KeepRunning);
    let kept_running: Vec<NodeId> = kept_running.filter_map(|action| action.node).collect();
    for finding in findings {
        withhold_stops(finding, &kept_running);
        add_data_dirs(survey, finding);
        // Put the last-resort actions at the end, and remove duplicates. Both are needed because a finding about
        // several nodes combines the actions of all these nodes.
        finding.actions.sort_by_key(|action| action.is_last_resort);
        finding.actions.dedup();
    }
}

/// Removes the suggested actions that could stop a node in `kept_running`, or make such a node lose its quorum.
///
/// Each of these nodes holds the last copy of some records, in files that were deleted or replaced but that its process
/// still has open. If the node stops or loses its quorum before the records are copied to another replica, the records
/// are lost.
fn withhold_stops(finding: &mut HealthFinding, kept_running: &[NodeId]) {
    if finding.kind() == Some(ProblemKind::FilesMissing) && !kept_running.is_empty() {
        return finding
            .actions
            .retain(|action| action.kind == ActionKind::SaveBackup);
    }
    finding.actions.retain(|action| {
        let stops = matches!(action.kind, ActionKind::Restart | ActionKind::SalvageStore);
        let must_run = action.node.is_some_and(|node| kept_running.contains(&node));
        action.is_last_resort || !(stops && must_run)
    });
}

fn add_data_dirs(survey: &Survey, finding: &mut HealthFinding) {
    for action in &mut finding.actions {
        if matches!(action.kind, ActionKind::ResetDataDir | ActionKind::Recover) {
            let report = action.node.and_then(|node| survey.report(node));
            action.path = report.map(|report| report.data_dir.clone());
        }
    }
}
