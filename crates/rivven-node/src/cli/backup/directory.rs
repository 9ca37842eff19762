//! [`Directory`]: the backups that all schedules and jobs have written to one directory.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use rivven_backup::{ArchiveError, Progress, SavedTopic};
use rivven_cluster::{
    identity::Authorities,
    lifecycle::{BackupSeries, SavedBackup},
};
use rivven_types::codes;

use crate::cli::failure::Failure;

pub(crate) struct Directory {
    pub(super) path: PathBuf,
    pub(super) series: Vec<Series>,
}

/// Backups of one schedule or job.
pub(super) struct Series {
    /// `None` for a directory of `backup save --only records`.
    pub(super) cluster: Option<String>,
    /// Backups of keys, the oldest first.
    pub(super) keys: Vec<SavedBackup>,
    pub(super) records_dir: PathBuf,
}

/// Versions of one topic in a series.
pub(super) struct Versions {
    pub(super) count: usize,
    pub(super) newest: SavedTopic,
}

impl Directory {
    /// Reads the series of the cluster whose id begins with `cluster`, or all. Fails if there is none.
    pub(crate) fn read(path: &Path, cluster: Option<&str>) -> Result<Self, Failure> {
        let unreadable = |cause| ArchiveError::Io {
            path: path.to_owned(),
            cause,
        };
        let mut series = Vec::new();
        for found in BackupSeries::all_in(path).map_err(unreadable)? {
            series.push(Series {
                cluster: Some(found.cluster().to_string()),
                keys: found.list().map_err(unreadable)?,
                records_dir: found.records_dir(),
            });
        }
        series.push(Series {
            cluster: None,
            keys: Vec::new(),
            records_dir: path.to_owned(),
        });
        series.retain(|series| !series.keys.is_empty() || series.has_records());
        if series.is_empty() {
            let cause = format!("{} has no backup", path.display());
            let remedy = "name the directory of `backup save` or of `backup.dir`, and check that its volume is \
                          mounted";
            return Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy));
        }
        let mut directory = Self {
            path: path.to_owned(),
            series,
        };
        cluster.map_or(Ok(()), |prefix| directory.keep_cluster(prefix))?;
        Ok(directory)
    }

    /// Reads all backups of records. Returns an error for each damaged file, and with `authorities` for each backup of unproven
    /// origin.
    pub(super) fn verify_records(
        &self,
        authorities: Option<&Authorities>,
        progress: &Progress,
    ) -> Result<Vec<ArchiveError>, ArchiveError> {
        let mut damage = Vec::new();
        for series in self.series.iter().filter(|series| series.has_records()) {
            damage.extend(rivven_backup::verify(&series.records_dir, authorities, progress)?);
        }
        Ok(damage)
    }

    /// Whether the directory has backups of keys from before the log entry `index`, and none that ends with this entry.
    ///
    /// Later backups do not count, because a restored cluster may have added them.
    pub(super) fn ends_before(&self, index: u64) -> bool {
        let indexes = self
            .series
            .iter()
            .flat_map(|series| &series.keys)
            .map(|saved| saved.last_index);
        let nearest = indexes.filter(|last_index| *last_index <= index).max();
        nearest.is_some_and(|last_index| last_index < index)
    }

    /// Leaves out the series of other clusters than the one whose id begins with `prefix`.
    fn keep_cluster(&mut self, prefix: &str) -> Result<(), Failure> {
        self.series
            .retain(|series| series.cluster.as_ref().is_some_and(|id| id.starts_with(prefix)));
        if self.series.is_empty() {
            let cause = format!("the directory has no backup of cluster {prefix}");
            let remedy = "`rivven-node backup list` shows its clusters";
            return Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy));
        }
        Ok(())
    }
}

impl Series {
    pub(super) fn has_records(&self) -> bool {
        rivven_backup::list(&self.records_dir).is_ok()
    }

    /// Topics in the manifests that can be read, by name.
    pub(super) fn topics(&self) -> BTreeMap<String, Versions> {
        let mut all = BTreeMap::<String, Versions>::new();
        let backups = rivven_backup::list(&self.records_dir).into_iter().flatten();
        for topic in backups.flat_map(|listed| listed.topics.unwrap_or_default()) {
            let earlier = all.remove(&topic.info.name);
            // A run that has not saved a topic carries its last version over.
            let count = earlier.map_or(1, |earlier| {
                earlier.count + usize::from(earlier.newest.taken_ms != topic.taken_ms)
            });
            all.insert(topic.info.name.clone(), Versions { count, newest: topic });
        }
        all
    }
}
