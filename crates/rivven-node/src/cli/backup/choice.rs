//! Finds the newest backup of keys among the series of a directory.
//!
//! Within one history the log gives the order, whatever the clocks of the writers said. Only the clock compares two
//! histories: those of different foundings, or a current one with one that was set aside.

use rivven_cluster::{
    identity::date_text,
    lifecycle::SavedBackup,
    offline::{self, BackupReport, Signer},
};

use super::directory::Series;
use crate::cli::output::remark;

/// Intact backup that is the newest of one history of a series.
struct Candidate<'a> {
    saved: &'a SavedBackup,
    report: BackupReport,
}

/// Returns the newest backup from before `until_ms`, and a warning about each other one that may be better. Without a time, it
/// chooses no backup that was set aside. Leaves out the backups in `unusable`.
pub(super) fn newest<'a>(
    all: &'a [Series],
    until_ms: Option<u64>,
    unusable: &[&SavedBackup],
) -> Option<(&'a SavedBackup, Vec<String>)> {
    let mut candidates = Vec::new();
    for series in all {
        let usable = series.keys.iter().filter(|saved| !unusable.contains(saved));
        let (mut set_aside, current): (Vec<_>, Vec<_>) = usable.partition(|saved| saved.is_other_history);
        // These may be of several histories.
        set_aside.sort_by_key(|saved| saved.taken_s);
        candidates.extend(
            [current, set_aside]
                .into_iter()
                .filter_map(|backups| last_intact(backups, until_ms)),
        );
    }
    let eligible = candidates
        .iter()
        .filter(|own| until_ms.is_some() || !own.saved.is_other_history);
    let eligible = Vec::from_iter(eligible);
    let unsurpassed = eligible
        .iter()
        .filter(|own| !eligible.iter().any(|other| other.surpasses(own)));
    let chosen = unsurpassed.max_by_key(|own| (own.saved.taken_s, own.report.last))?;
    let warnings = candidates.iter().filter_map(|other| chosen.warning_about(other));
    Some((chosen.saved, warnings.collect()))
}

/// Warns of the damaged backups that it passes over.
fn last_intact(backups: Vec<&SavedBackup>, until_ms: Option<u64>) -> Option<Candidate<'_>> {
    let is_in_time = |time_s: u64| until_ms.is_none_or(|until_ms| time_s <= until_ms / 1_000);
    let mut newest_first = backups
        .into_iter()
        .rev()
        .filter(|saved| is_in_time(saved.taken_s));
    newest_first.find_map(|saved| {
        let report = offline::verify_backup(&saved.file, Signer::Any)
            .inspect_err(|error| remark(&format!("warning: a backup is passed over, because {error}")))
            .ok()?;
        // The name has the time of the writer, whose clock may be behind that of the node.
        let signed_s = report.signature.as_ref().map(|signature| signature.at_s);
        signed_s
            .is_none_or(is_in_time)
            .then_some(Candidate { saved, report })
    })
}

impl Candidate<'_> {
    /// Whether the log of one founding shows that this backup is later than `other`.
    fn surpasses(&self, other: &Self) -> bool {
        let are_current = !self.saved.is_other_history && !other.saved.is_other_history;
        are_current && self.report.last > other.report.last && self.report.descends_from(&other.report)
    }

    /// Reason why `other` may be better than this backup.
    fn warning_about(&self, other: &Self) -> Option<String> {
        let [own, theirs] = [&self.report, &other.report];
        let is_contained = own.descends_from(theirs)
            && theirs.last.term <= own.last.term
            && theirs.last.index <= own.last.index
            && !own.has_given_up(theirs.last);
        let reason = if self.saved == other.saved {
            return None;
        } else if !is_contained || other.saved.is_other_history && !self.saved.is_other_history {
            "it is of another history, and has writes that the chosen one lacks"
        } else if other.saved.taken_s > self.saved.taken_s {
            "it has a later date, but ends earlier in the log. Either a clock was wrong, or the cluster has started on old disks"
        } else {
            return None;
        };
        Some(format!(
            "the backup of {} in {} is passed over: {reason}",
            date_text(other.saved.taken_s),
            other.saved.file.display()
        ))
    }
}
