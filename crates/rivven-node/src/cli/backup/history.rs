//! Finds the backup of records that belongs to a backup of keys, if the newest one is of another history.
//!
//! A writer saves the records after the keys, and dates both with its own clock. So the records of a history are those from
//! its keys on, up to the first keys of another founding.

use std::path::PathBuf;

use rivven_admin::internal::RefoundingBody;
use rivven_backup::Listed;
use rivven_cluster::{
    lifecycle::SavedBackup,
    offline::{self, BackupReport, Signer},
};
use rivven_types::codes;

use super::directory::Directory;
use crate::cli::failure::Failure;

/// Records that belong to some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fitting {
    /// No other history has followed the keys.
    Newest,
    Backup {
        dir: PathBuf,
        number: u64,
    },
    /// Another founding has followed the keys, and their own records are not found.
    Unknown,
}

impl Directory {
    /// Records for the backup of keys `saved`, which has `report`.
    pub(super) fn records_for(&self, saved: &SavedBackup, report: &BackupReport) -> Fitting {
        let is_later = |other: &&SavedBackup| {
            (other.taken_s, !other.is_other_history) > (saved.taken_s, !saved.is_other_history)
        };
        let is_foreign = |other: &&SavedBackup| {
            offline::verify_backup(&other.file, Signer::Any)
                .is_ok_and(|other| !other.descends_from(report) && !report.descends_from(&other))
        };
        let all = self.series.iter().flat_map(|series| &series.keys);
        let foreign_s = all
            .filter(is_later)
            .filter(is_foreign)
            .map(|other| other.taken_s)
            .min();
        let Some(series) = self.series.iter().find(|series| series.keys.contains(saved)) else {
            return Fitting::Newest;
        };
        let listed = rivven_backup::list(&series.records_dir).into_iter().flatten();
        let dated = listed.filter_map(|listed| Some((taken_ms(&listed)? / 1_000, listed)));
        let later = Vec::from_iter(dated.filter(|(time_s, _)| *time_s >= saved.taken_s));
        let found = match foreign_s {
            Some(end_s) => later
                .iter()
                .rfind(|(time_s, listed)| *time_s < end_s || (*time_s == end_s && listed.is_other_history)),
            None => later.first().filter(|(_, listed)| listed.is_other_history),
        };
        match (found, foreign_s) {
            (Some((_, listed)), _) => Fitting::Backup {
                dir: series.records_dir.clone(),
                number: listed.number,
            },
            (None, Some(_)) => Fitting::Unknown,
            (None, None) => Fitting::Newest,
        }
    }

    /// Directory and number of the records for the keys that `restore` has brought back; `None` for the newest.
    pub(super) fn records_after(&self, restore: &RefoundingBody) -> Result<Option<(PathBuf, u64)>, Failure> {
        let all_listed = self
            .series
            .iter()
            .filter_map(|series| rivven_backup::list(&series.records_dir).ok());
        // The restored cluster has saved records of its own since.
        if all_listed
            .flatten()
            .any(|listed| taken_ms(&listed) > Some(restore.at_ms) && has_records(&listed))
        {
            return Ok(None);
        }
        let mut found = Vec::new();
        for saved in self.series.iter().flat_map(|series| &series.keys) {
            if saved.last_index == restore.last_index
                && let Ok(report) = offline::verify_backup(&saved.file, Signer::Any)
                && report.last.term == restore.last_term
            {
                found.push(self.records_for(saved, &report));
            }
        }
        found.dedup();
        match found.as_slice() {
            [] | [Fitting::Newest] => Ok(None),
            [Fitting::Backup { dir, number }] => Ok(Some((dir.clone(), *number))),
            _ => {
                let cause = "the directory has backups of several histories, and does not show which records belong \
                              to the restored keys";
                let remedy = "choose them with --backup N, from `rivven-node backup list`";
                Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy))
            }
        }
    }
}

/// Time of the newest topic; `None` if the backup has none, or is damaged.
fn taken_ms(listed: &Listed) -> Option<u64> {
    listed.topics.iter().flatten().map(|topic| topic.taken_ms).max()
}

/// Whether the run of this backup has itself saved a record.
fn has_records(listed: &Listed) -> bool {
    let mut topics = listed.topics.iter().flatten();
    topics.any(|topic| Some(topic.taken_ms) == taken_ms(listed) && topic.records() > 0)
}
