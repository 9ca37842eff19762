//! [`Comparison`]: tells the user what a restore would not bring back, before it changes anything.

use std::path::{Path, PathBuf};

use rivven_backup::{Archive, Omission, Selection};
use rivven_cluster::{advice::shell_quoted, identity::date_text};
use rivven_types::codes;

use crate::cli::{
    backup::input::{is_pipe, open_records},
    failure::Failure,
    output::remark,
};

/// Compares the chosen backup with the earlier ones.
pub(crate) struct Comparison<'a> {
    pub(crate) archive: &'a Archive,
    pub(crate) selection: &'a Selection,
    pub(crate) path: &'a Path,
    /// Directories of the cluster's other schedules and jobs.
    pub(crate) other_dirs: &'a [PathBuf],
    /// Topics that the user has named.
    pub(crate) named: &'a [String],
}

impl Comparison<'_> {
    /// Names the records that an earlier backup has, and the chosen one lacks.
    ///
    /// Fails if the restore would bring back nothing of a topic whose records were lost, or nothing at all, unless the user
    /// has chosen the backup by its number.
    pub(crate) fn name_earlier_records(&self) -> Result<(), Failure> {
        let first = self.refusals().into_iter().next();
        first.map_or(Ok(()), |(_, failure)| Err(failure))
    }

    /// Like [`Self::name_earlier_records`], but returns all failures with their topics.
    pub(crate) fn refusals(&self) -> Vec<(String, Failure)> {
        let mut refusals = Vec::new();
        let lost = self.archive.earlier_records();
        for (name, number) in &lost {
            let option = self.option_for(self.path, *number);
            if let Err(failure) = self.require_records(name, *number, &option) {
                refusals.push((name.clone(), failure));
                continue;
            }
            remark(&format!(
                "warning: backup {number} has records of {name} that the chosen one lacks; {option} restores that instead"
            ));
        }
        let is_empty = self.archive.topics().iter().all(|topic| topic.records() == 0);
        for omission in self.archive.omissions(self.other_dirs) {
            if omission.dir == self.path && lost.get(&omission.topic) == Some(&omission.backup) {
                continue;
            }
            let option = self.option_for(&omission.dir, omission.backup);
            let is_chosen = self.has_topic(&omission.topic);
            // Without any of these signs, the records have merely expired, or their topic was deleted on purpose.
            let is_wanted = is_empty
                || self.named.contains(&omission.topic)
                || is_chosen && (omission.is_other_history || self.selection.until_ms.is_some());
            if is_wanted && let Err(failure) = self.require_records(&omission.topic, omission.backup, &option)
            {
                refusals.push((omission.topic, failure));
                continue;
            }
            remark(&warning(&omission, is_chosen, &option));
        }
        refusals
    }

    /// Fails if `--until` leaves out all records of the backup.
    pub(crate) fn require_records_before_time(&self) -> Result<(), Failure> {
        let has_records = self.archive.topics().iter().any(|topic| topic.records() > 0);
        if has_records && self.is_all_too_late(self.selection) {
            let cause = "the chosen backup has no record from before --until";
            let remedy = "choose a later time, or an earlier backup with --backup N";
            return Err(Failure::new(codes::NOTHING_TO_RESTORE, cause).with_remedy(remedy));
        }
        Ok(())
    }

    fn has_topic(&self, name: &str) -> bool {
        self.archive.topics().iter().any(|topic| topic.info.name == name)
    }

    /// Fails if the restore would bring back no record of `name`, although the backup `number` has some.
    fn require_records(&self, name: &str, number: u64, option: &str) -> Result<(), Failure> {
        if self.selection.backup.is_some() {
            return Ok(());
        }
        let mut alone = self.selection.clone();
        alone.topics = vec![name.to_owned()];
        let topics = self.archive.topics();
        let has_records = topics
            .iter()
            .any(|topic| topic.info.name == name && topic.records() > 0);
        if has_records && !self.is_all_too_late(&alone) {
            return Ok(());
        }
        let time = self.selection.until_ms.map_or("", |_| " from before --until");
        let advice = match topics.len() {
            1 => format!("add {option}, or another number of `backup list`"),
            _ => format!("name that topic and add {option}, then restore the others with --skip-existing"),
        };
        let cause = format!("the chosen backup has no records of {name}{time}, but backup {number} has");
        Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(advice))
    }

    /// Whether `--until` leaves out all records of `selection`.
    fn is_all_too_late(&self, selection: &Selection) -> bool {
        // A pipe can be read only once. Damage is reported by the verification.
        selection.until_ms.is_some()
            && !is_pipe(self.path)
            && open_records(self.path, selection).is_ok_and(|archive| archive.is_empty().unwrap_or(false))
    }

    /// Arguments that choose the backup `number` of `dir`. Each schedule and job numbers its own backups.
    fn option_for(&self, dir: &Path, number: u64) -> String {
        match self.other_dirs {
            [] => format!("--backup {number}"),
            _ => format!(
                "--backup {number} with the directory {}",
                shell_quoted(&dir.to_string_lossy())
            ),
        }
    }
}

fn warning(omission: &Omission, is_chosen: bool, option: &str) -> String {
    let Omission {
        topic,
        backup,
        records,
        ..
    } = omission;
    let date = date_text(omission.taken_ms / 1_000);
    let further = match omission.further_records {
        0 => String::new(),
        count => format!(", and other backups have {count} more"),
    };
    let cause = match omission.is_other_history {
        true => "that the cluster has lost",
        false => "that have expired or were deleted since",
    };
    match is_chosen {
        true => format!(
            "warning: backup {backup} of {date} has {records} records of {topic} {cause}{further}; {option} restores that instead"
        ),
        false => format!(
            "warning: backup {backup} of {date} has topic {topic} with {records} records, and the chosen one lacks it; name that \
             topic to restore it"
        ),
    }
}
