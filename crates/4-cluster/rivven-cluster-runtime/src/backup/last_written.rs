//! [`LastWritten`]: recognises the scheduled backups that a start on old disks has left in another history.
//!
//! After such a start, the log reaches the terms and indexes of those backups again, and nothing in a backup tells the
//! two histories apart. So the data directory records where the node's last backup ends. An old copy of the directory
//! has an old record, and each backup beyond it comes from a future that this directory has not had.
//!
//! The record is written before its backup gets a name, so a crash leaves no backup beyond it. All methods block.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rivven_raft::{
    features::RIVVEN_FEATURE,
    recovery::{BackupReport, LogPosition},
};
use rivven_types::{InstanceId, internal::lock};
use serde::{Deserialize, Serialize};

use super::series::BackupSeries;

/// Name of the record in the data directory.
const FILE: &str = "last-backup.json";

const MAX_FILE_BYTES: u64 = 4 << 10;

/// Feature level from which on every node keeps the record.
const LEVEL: u32 = 10;

/// Position before the first entry of any log.
const START: LogPosition = LogPosition { term: 0, index: 0 };

#[derive(Serialize, Deserialize)]
struct Record {
    /// A reset gives the directory another instance, and so voids the record.
    instance: InstanceId,
    last: LogPosition,
}

/// End of the last backup that the schedule has written with this data directory.
pub(super) struct LastWritten {
    path: PathBuf,
    instance: InstanceId,
    /// Position of this process, which also holds if the file cannot be written.
    last: Mutex<Option<LogPosition>>,
}

impl LastWritten {
    pub(super) fn new(data_dir: &Path, instance: InstanceId) -> Self {
        Self {
            path: data_dir.join(FILE),
            instance,
            last: Mutex::new(None),
        }
    }

    /// Sets aside the backups of `series` that this data directory has not seen. Returns whether there were any.
    pub(super) fn set_aside_unseen(&self, series: &BackupSeries) -> io::Result<bool> {
        let of_process = *lock(&self.last);
        let last = match of_process.or_else(|| self.read()) {
            Some(last) => last,
            // The directory has written backups, so it is a copy from before the first of them.
            None if series
                .newest_report()?
                .is_some_and(|report| self.has_recorded(&report)) =>
            {
                START
            }
            // A new directory, or one of 0.1.5, continues the series.
            None => return Ok(false),
        };
        series.set_aside_beyond(last)
    }

    /// Records the end of a new backup. A full disk must not prevent that backup, so a failure is only logged.
    pub(super) fn record(&self, last: LogPosition) {
        *lock(&self.last) = Some(last);
        let instance = self.instance;
        let bytes = serde_json::to_vec(&Record { instance, last }).map_err(io::Error::other);
        if let Err(error) = bytes.and_then(|bytes| rivven_disk::replace(&self.path, &bytes, 0o644)) {
            tracing::warn!(%error, "the last backup is not recorded, so a restart will keep it as one of another history");
        }
    }

    fn read(&self) -> Option<LogPosition> {
        let bytes = rivven_disk::read(&self.path, MAX_FILE_BYTES).ok()?;
        let record: Record = serde_json::from_slice(&bytes).ok()?;
        (record.instance == self.instance).then_some(record.last)
    }

    /// Whether this data directory has written the backup of `report`, and a record for it.
    fn has_recorded(&self, report: &BackupReport) -> bool {
        let mut instances = report.members.iter().filter_map(|member| member.instance);
        report.levels.get(RIVVEN_FEATURE) >= Some(&LEVEL)
            && instances.any(|instance| instance == self.instance)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rivven_types::ClusterId;
    use tempfile::TempDir;

    use super::*;
    use crate::backup::names::{BackupName, prefix};

    /// Data directory and series of one node.
    struct Site {
        dir: TempDir,
        series: BackupSeries,
    }

    impl Site {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let series = BackupSeries::new(dir.path(), ClusterId::from_random([1; 16]), Some(1));
            Self { dir, series }
        }

        /// Record as a new process reads it, in the data directory with the number `disk`.
        fn start(&self, disk: u8) -> LastWritten {
            LastWritten::new(self.dir.path(), InstanceId::from_bytes([disk; 16]))
        }

        fn back_up(&self, index: u64) {
            self.start(1).record(LogPosition { term: 1, index });
            let name = BackupName {
                term: 1,
                index,
                taken_s: index,
                lacked: None,
            };
            let file = name.file_name(&prefix(self.series.cluster(), Some(1)));
            fs::write(self.dir.path().join(file), "").unwrap();
        }

        /// Last indexes of the backups that a start sets aside.
        fn set_aside(&self, disk: u8) -> Vec<u64> {
            self.start(disk).set_aside_unseen(&self.series).unwrap();
            let listed = self.series.list().unwrap().into_iter();
            listed
                .filter(|saved| saved.is_other_history)
                .map(|saved| saved.last_index)
                .collect()
        }
    }

    #[test]
    fn an_old_copy_of_the_data_directory_sets_aside_the_backups_that_came_after_it() {
        let site = Site::new();
        let record = site.dir.path().join(FILE);
        site.back_up(10);
        let old = fs::read(&record).unwrap();
        site.back_up(20);
        site.back_up(30);
        assert!(site.set_aside(1).is_empty(), "a restart loses nothing");
        fs::write(&record, old).unwrap();
        assert!(
            site.set_aside(2).is_empty(),
            "a new directory continues the series"
        );
        assert_eq!(site.set_aside(1), [20, 30]);
    }
}
