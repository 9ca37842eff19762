//! Adds missing details to the actions of all findings, and removes each action that another finding forbids.

use rivven_cluster_runtime::{ActionKind, ProblemKind};
use rivven_types::NodeId;

use super::{HealthFinding, survey::Survey};

/// Adjusts the actions of `findings`, so that an operator can safely take them one by one. Call this function before
/// the findings that are only symptoms are merged into the findings that cause them.
pub(super) fn complete(survey: &Survey, findings: &mut [HealthFinding]) {
    let all = findings.iter().flat_map(|finding| &finding.actions);
    let kept_running = all.filter(|action| action.kind == ActionKind::KeepRunning);
    let kept_running: Vec<NodeId> = kept_running.filter_map(|action| action.node).collect();
    for finding in findings {
        withhold_stops(finding, &kept_running);
        add_data_dirs(survey, finding);
        // A finding about several nodes combines the actions of all these nodes, so sort the actions and remove
        // duplicates.
        finding.actions.sort_by_key(|action| action.is_last_resort);
        finding.actions.dedup();
    }
}

/// Removes the actions that would endanger the nodes in `kept_running`.
///
/// Such a node holds the last copy of some records only in open files. The records are lost if the node stops, or if
/// the node loses its quorum before they are copied to another replica.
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
