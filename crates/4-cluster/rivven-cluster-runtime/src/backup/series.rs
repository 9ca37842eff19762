//! [`BackupSeries`]: the backups of keys that one writer keeps in a directory. All methods block.

use std::{
    collections::BTreeSet,
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use rivven_disk::{File, remove, rename};
use rivven_raft::recovery::{BackupReport, LogPosition, OfflineError, Trust, verify_backup};
use rivven_types::{ClusterId, NodeId};

use super::names::{BackupName, Lacked, prefix, surplus, writer_of};
use crate::{BackupRun, SavedBackup};

/// Backups that the schedule of one node, or the command `backup save`, keeps of one cluster in a directory. Several series
/// can share a directory, and none touches the files of another. All methods block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSeries {
    dir: PathBuf,
    cluster: ClusterId,
    prefix: String,
}

impl BackupSeries {
    /// Series of `node`, or of the command.
    #[must_use]
    pub fn new(dir: &Path, cluster: ClusterId, node: Option<NodeId>) -> Self {
        Self {
            dir: dir.to_owned(),
            cluster,
            prefix: prefix(cluster, node),
        }
    }

    /// All series that have a file in `dir`.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn all_in(dir: &Path) -> io::Result<Vec<Self>> {
        let names = rivven_disk::names(dir)?;
        let writers = BTreeSet::from_iter(names.iter().filter_map(|name| writer_of(name)));
        let series = writers
            .into_iter()
            .map(|(cluster, node)| Self::new(dir, cluster, node));
        Ok(series.collect())
    }

    /// Cluster whose backups these are.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Directory for the backups of records that belong to this series.
    #[must_use]
    pub fn records_dir(&self) -> PathBuf {
        self.path("records")
    }

    /// File to write a new backup to, before [`Self::add`].
    #[must_use]
    pub fn partial_file(&self) -> PathBuf {
        self.path("partial")
    }

    /// Backups of keys, the oldest first. Those of another history come before all others.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(&self) -> io::Result<Vec<SavedBackup>> {
        let mut found = Vec::new();
        for file in rivven_disk::names(&self.dir)? {
            let set_aside = BackupName::parse_set_aside(&file, &self.prefix);
            let name = set_aside.or_else(|| BackupName::parse(&file, &self.prefix));
            found.extend(name.map(|name| (set_aside.is_none(), name, self.dir.join(file))));
        }
        found.extend(
            self.incomplete_name()?
                .map(|name| (true, name, self.incomplete())),
        );
        found.sort();
        let describe = |(is_current, name, file): (bool, BackupName, PathBuf)| SavedBackup {
            is_other_history: !is_current,
            ..saved(name, file)
        };
        Ok(found.into_iter().map(describe).collect())
    }

    /// Verifies the synced [`Self::partial_file`], which must have the CRC32C `checksum`, and gives it its name. Then deletes
    /// the backups beyond `keep`. If that fails, the run has a failure, and the backup is good all the same.
    ///
    /// `taken_s` is the time of the backup, in seconds since 1970.
    ///
    /// # Errors
    /// The file is damaged, or the disk has failed. No backup was deleted.
    pub fn add(
        &self,
        checksum: u32,
        taken_s: u64,
        keep: Option<NonZeroUsize>,
    ) -> io::Result<(SavedBackup, BackupRun)> {
        self.insert(&self.verify_partial(checksum)?, taken_s, keep)
    }

    /// First step of [`Self::add`].
    pub(super) fn verify_partial(&self, checksum: u32) -> io::Result<BackupReport> {
        let report = verify_backup(&self.partial_file(), &Trust::AnySigner).map_err(io::Error::other)?;
        if report.crc32c != checksum {
            return Err(io::Error::other("the written file differs from the backup"));
        }
        Ok(report)
    }

    /// Second step of [`Self::add`].
    pub(super) fn insert(
        &self,
        report: &BackupReport,
        taken_s: u64,
        keep: Option<NonZeroUsize>,
    ) -> io::Result<(SavedBackup, BackupRun)> {
        let name = BackupName {
            term: report.last.term,
            index: report.last.index,
            taken_s,
            lacked: lacked_by(report),
        };
        let file = match name.lacked {
            None => self.dir.join(name.file_name(&self.prefix)),
            Some(_) => self.incomplete(),
        };
        self.date_incomplete()?;
        rename(&self.partial_file(), &file)?;
        let mut run = BackupRun::of_keys(report);
        run.taken_s = taken_s;
        match self.delete_surplus(name, report, keep) {
            Ok(freed) => run.growth_bytes = report.bytes.saturating_sub(freed),
            Err(error) => {
                let failure = format!("the new backup is good, but old ones cannot be deleted: {error}");
                run.failure.get_or_insert(failure);
            }
        }
        let alike = self
            .names()?
            .into_iter()
            .filter(|other| other.lacked == name.lacked);
        run.versions_left = keep.map_or(0, |keep| keep.get().saturating_sub(alike.count())) as u64;
        run.free_bytes = BackupRun::free_bytes_in(&self.dir);
        Ok((saved(name, file), run))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{}{name}", self.prefix))
    }

    /// Last complete backup.
    pub(super) fn last(&self) -> io::Result<Option<SavedBackup>> {
        let complete = self.names()?.into_iter().filter(|name| name.lacked.is_none());
        let last = complete.max();
        Ok(last.map(|name| saved(name, self.dir.join(name.file_name(&self.prefix)))))
    }

    /// Report of the newest intact backup of this history. Reads the whole file.
    pub(super) fn newest_report(&self) -> io::Result<Option<BackupReport>> {
        let mut names = self.names()?;
        names.sort_unstable();
        let dated = names.iter().rev().map(|name| self.dated(name));
        let mut files = std::iter::once(self.incomplete()).chain(dated);
        Ok(files.find_map(|file| verify_backup(&file, &Trust::AnySigner).ok()))
    }

    /// Sets aside the backups that are beyond `last`. Returns whether there were any.
    pub(super) fn set_aside_beyond(&self, last: LogPosition) -> io::Result<bool> {
        let is_beyond = |name: &BackupName| name.is_beyond(last.term, last.index);
        if self.incomplete_name()?.as_ref().is_some_and(is_beyond) {
            self.date_incomplete()?;
        }
        let mut names = self.names()?;
        names.retain(is_beyond);
        names.iter().try_for_each(|name| self.set_aside(name))?;
        Ok(!names.is_empty())
    }

    /// Backups of this history that have a date in their name.
    pub(super) fn names(&self) -> io::Result<Vec<BackupName>> {
        let names = rivven_disk::names(&self.dir)?;
        let parsed = names
            .iter()
            .filter_map(|name| BackupName::parse(name, &self.prefix));
        Ok(parsed.collect())
    }

    /// Path of the newest backup while that is incomplete.
    pub(super) fn incomplete(&self) -> PathBuf {
        self.path("incomplete")
    }

    /// Dated name for the backup at [`Self::incomplete`], if there is one. Reads the whole file.
    pub(super) fn incomplete_name(&self) -> io::Result<Option<BackupName>> {
        if !rivven_disk::exists(&self.incomplete())? {
            return Ok(None);
        }
        // A file that fails its verification counts as the oldest backup.
        let report = verify_backup(&self.incomplete(), &Trust::AnySigner).ok();
        let report = report.as_ref();
        let signature = report.and_then(|report| report.signature.as_ref());
        Ok(Some(BackupName {
            term: report.map_or(0, |report| report.last.term),
            index: report.map_or(0, |report| report.last.index),
            taken_s: signature.map_or(0, |signature| signature.at_s),
            lacked: Some(report.and_then(lacked_by).unwrap_or(Lacked::of([]))),
        }))
    }

    /// Gives the backup at [`Self::incomplete`] its dated name, under which it is kept like any other.
    fn date_incomplete(&self) -> io::Result<()> {
        let Some(name) = self.incomplete_name()? else {
            return Ok(());
        };
        rename(&self.incomplete(), &self.dir.join(name.file_name(&self.prefix)))
    }

    /// Deletes the oldest backups beyond `keep`, and sets aside those of another history. Returns the freed bytes.
    fn delete_surplus(
        &self,
        newest: BackupName,
        report: &BackupReport,
        keep: Option<NonZeroUsize>,
    ) -> io::Result<u64> {
        let is_other_history = |name: &BackupName| {
            let last = LogPosition {
                term: name.term,
                index: name.index,
            };
            name.is_beyond(newest.term, newest.index) || report.has_given_up(last)
        };
        let (others, mut own): (Vec<_>, Vec<_>) = self.names()?.into_iter().partition(is_other_history);
        others.iter().try_for_each(|name| self.set_aside(name))?;
        own.retain(|name| *name != newest);
        own.sort_unstable();
        // The log of another founding may be shorter than this one, so only the content of a backup tells its founding. An
        // earlier run has judged the backups before the last one of this founding.
        let mut staying = Vec::new();
        while let Some(name) = own.pop() {
            match verify_backup(&self.dated(&name), &Trust::AnySigner) {
                Ok(earlier) if !report.descends_from(&earlier) => self.set_aside(&name)?,
                judged => {
                    staying.push(name);
                    if judged.is_ok() {
                        break;
                    }
                }
            }
        }
        own.extend(staying);
        let mut freed = 0;
        for name in surplus(own, newest, keep.map_or(usize::MAX, NonZeroUsize::get)) {
            let file = self.dated(&name);
            match verify_backup(&file, &Trust::AnySigner) {
                // Earlier releases have mixed the backups of several foundings.
                Ok(earlier) if !report.descends_from(&earlier) => self.set_aside(&name)?,
                Ok(_) | Err(OfflineError::BackupDamaged { .. } | OfflineError::BackupNotAuthentic { .. }) => {
                    freed += size_of_file(&file);
                    remove(&file)?;
                }
                // The file may be intact, and the only copy of another founding.
                Err(error) => {
                    tracing::warn!(%error, "an old backup is kept, because it cannot be read");
                }
            }
        }
        Ok(freed)
    }

    fn dated(&self, name: &BackupName) -> PathBuf {
        self.dir.join(name.file_name(&self.prefix))
    }

    fn set_aside(&self, name: &BackupName) -> io::Result<()> {
        let aside = self.dir.join(name.set_aside_name(&self.prefix));
        rename(&self.dated(name), &aside)?;
        tracing::warn!(
            file = %aside.display(),
            "an earlier backup has writes that this cluster lacks; it is kept until you delete it"
        );
        Ok(())
    }
}

/// Services that a backup lacks; `None` if it is complete.
fn lacked_by(report: &BackupReport) -> Option<Lacked> {
    let mut lacked = report
        .services
        .iter()
        .filter(|(_, bytes)| bytes.is_none())
        .peekable();
    lacked.peek()?;
    Some(Lacked::of(lacked.map(|(name, _)| name.as_str())))
}

/// 0 if the file has just been deleted.
fn size_of_file(file: &Path) -> u64 {
    File::open(file).and_then(|file| file.size()).unwrap_or_default()
}

fn saved(name: BackupName, file: PathBuf) -> SavedBackup {
    SavedBackup {
        bytes: size_of_file(&file),
        file,
        taken_s: name.taken_s,
        last_index: name.index,
        is_complete: name.lacked.is_none(),
        is_other_history: false,
    }
}
