//! Conditions under which a new version of a state comes into use.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster::NodeId;
use rivven_cluster_metadata::states::StateRecord;

use crate::{
    state::planted::is_planted,
    wire::{DataOrigin, LastHash, Report},
};

/// Returns the members that must have equal data before the state is upgraded to `version`. These are all `members`
/// whose replica has not stopped. Returns `None` if any member has sent no report, or runs a version other than
/// `version`.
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

/// Whether all members have the same data, as an upgrade requires.
///
/// `origins` has one entry for each member. The entry holds the hash of that member's data at the last comparison of
/// the replicas. Every member must have answered, and all hashes must be equal.
pub(crate) fn are_all_aligned(origins: &[Option<DataOrigin>]) -> bool {
    let mut hashes = origins
        .iter()
        .map(|origin| origin.map_or(LastHash::Missing, |origin| origin.last_hash));
    let first = hashes.clone().next();
    hashes.all(|hash| {
        matches!(hash, LastHash::Known { .. }) && (Some(hash) == first || is_planted("state-any-hash-aligns"))
    })
}

/// Whether `version` is in use, so that the log accepts commands of that version.
pub(crate) fn is_in_use(version: u32, record: &StateRecord) -> bool {
    version <= record.version || is_planted("state-early-command")
}

#[cfg(test)]
mod tests {
    use super::{LastHash::*, *};

    #[test]
    fn members_are_aligned_by_one_hash_of_one_comparison() {
        let known = |id, state| Some(Known { id, state });
        for (hashes, expected) in [
            ([known(1, 7), known(1, 7), known(1, 7)], true),
            ([known(1, 7), known(1, 7), known(1, 8)], false),
            ([known(1, 7), known(1, 7), known(2, 7)], false),
            ([known(1, 7), known(1, 7), None], false),
            ([Some(Missing); 3], false),
            ([Some(Untold), known(1, 7), known(1, 7)], false),
            ([Some(Untold); 3], false),
        ] {
            let origin = |last_hash| DataOrigin {
                copied_from: None,
                last_hash,
            };
            let origins = hashes.map(|hash| hash.map(origin));
            assert_eq!(are_all_aligned(&origins), expected, "{hashes:?}");
        }
    }
}
