//! Conditions under which a new version of a state comes into use.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster::NodeId;
use rivven_cluster_state::states::StateRecord;

use crate::{
    state::planted::is_planted,
    wire::{DataOrigin, Report},
};

/// Those of `members` whose data must be equal before `version` comes into use: all that have not stopped. `None` while a
/// member is silent or has another version.
pub(crate) fn members_to_align(
    mut members: BTreeSet<NodeId>,
    version: u32,
    reports: &BTreeMap<NodeId, Report>,
) -> Option<BTreeSet<NodeId>> {
    let has_version = |node| match reports.get(node) {
        Some(report) => report.version == version,
        None => is_planted("state-upgrade-without-silent-member"),
    };
    if !members.iter().all(has_version) {
        return None;
    }
    members.retain(|node| reports.get(node).is_some_and(|report| !report.is_stopped));
    Some(members)
}

/// Whether every member has told its origin, and is aligned.
pub(crate) fn are_all_aligned(origins: &[Option<DataOrigin>]) -> bool {
    origins
        .iter()
        .all(|origin| origin.is_some_and(|origin| origin.is_aligned))
}

/// Whether the log takes commands of `version`.
pub(crate) fn is_in_use(version: u32, record: &StateRecord) -> bool {
    version <= record.version || is_planted("state-early-command")
}
