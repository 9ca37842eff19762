//! [`Archive`]: the topics of one backup, for reading.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    io::Read,
    iter,
    panic::{RefUnwindSafe, UnwindSafe},
    path::{Path, PathBuf},
};

use rivven_cluster::identity::Authorities;

use crate::{
    directory::{
        layout::{Kind, Layout, ManifestName},
        reader::{self, DirectoryReader},
    },
    error::ArchiveError,
    manifest::{Chunk, FORMAT, Manifest, SavedTopic, count},
    omission::{self, Compared, Omission},
    progress::Progress,
    stream::StreamReader,
};

/// Part of a backup directory or stream to read. The default selects all topics of the newest backup.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Selection {
    /// Names of the topics to read. Default: all topics. If a named topic has been deleted, it is read from the last
    /// backup that contains it.
    pub topics: Vec<String>,
    /// Number of the backup to read from a directory. Default: the newest backup. If `until_ms` is set, the default is
    /// the first backup taken at or after that time.
    pub backup: Option<u64>,
    /// Time at which reading stops, in milliseconds since 1970. In each partition, reading stops before the first
    /// record whose timestamp is at or after this time.
    pub until_ms: Option<u64>,
    /// If set, only a backup is read that a node or an operator under these authorities has signed. A stream shows that
    /// only at its end. A restore needs them, unless [`Self::accepts_any_signer`] is set.
    pub authorities: Option<Authorities>,
    /// Whether the backup may be restored without [`Self::authorities`], because they are lost or it is unsigned.
    /// Default `false`.
    pub accepts_any_signer: bool,
    /// Whether a topic is read from an earlier backup if files of the selected one are missing or short, as in a copy
    /// that was made during a save. [`Archive::skipped`] then names them. Default `false`.
    pub skips_unfinished: bool,
}

// Authorities never change, so a panic cannot leave them in a broken state.
impl UnwindSafe for Selection {}
impl RefUnwindSafe for Selection {}

/// Reader for the saved topics in a backup directory or a stream. Its methods block.
pub struct Archive {
    pub(crate) manifest: Manifest,
    pub(crate) until_ms: Option<u64>,
    /// Whether its origin is checked, or the caller has waived that.
    pub(crate) may_be_restored: bool,
    source: Source,
    /// Whether no topics were named.
    is_whole: bool,
    skipped: Vec<ArchiveError>,
}

enum Source {
    Directory(DirectoryReader),
    Stream(StreamReader),
}

impl Archive {
    /// First bytes of a stream.
    pub const STREAM_START: &[u8] = FORMAT.as_bytes();

    /// Opens a directory that [`Backups::save`](crate::Backups::save) has written.
    ///
    /// # Errors
    /// The selected backup or topic is missing, or a manifest that must be read to find it is damaged.
    pub fn open(dir: &Path, selection: &Selection) -> Result<Self, ArchiveError> {
        let mut layout = Layout::of(dir);
        layout.authorities.clone_from(&selection.authorities);
        let all = layout.expected_manifests()?;
        let mut names = all.clone();
        if let Some(number) = selection.backup {
            names.retain(|name| name.number == number);
            if names.is_empty() {
                return Err(ArchiveError::not_found(dir, format!("backup {number}")));
            }
        }
        let mut skipped = Vec::new();
        while selection.skips_unfinished
            && let [_, .., newest] = names[..]
            && let Err(error @ ArchiveError::Damaged { .. }) = layout.manifest(newest)
        {
            skipped.push(error);
            names.pop();
        }
        let manifests = names.into_iter().rev().map(|name| layout.manifest(name));
        let mut manifest = selection.choose(dir, manifests)?;
        if selection.skips_unfinished {
            skipped.extend(replace_unfinished(&layout, &all, &mut manifest.topics));
        }
        if selection.authorities.is_some() {
            manifest
                .topics
                .iter()
                .try_for_each(|topic| topic.require_proven(dir))?;
        }
        let source = Source::Directory(DirectoryReader::new(layout, &manifest.topics));
        Ok(Self {
            manifest,
            until_ms: selection.until_ms,
            may_be_restored: selection.allows_restore(),
            source,
            is_whole: selection.topics.is_empty(),
            skipped,
        })
    }

    /// Begins to read a stream that [`Backups::save_to`](crate::Backups::save_to) has written. Error messages refer to
    /// the stream as `name`.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn read(
        input: Box<dyn Read + Send>,
        name: &Path,
        selection: &Selection,
    ) -> Result<Self, ArchiveError> {
        if selection.backup.is_some() {
            return Err(ArchiveError::not_found(
                name,
                "numbered backups, as a directory has",
            ));
        }
        let (reader, manifest) = StreamReader::begin(input, name, selection.authorities.clone())?;
        Ok(Self {
            manifest: selection.choose(name, [Ok(manifest)])?,
            until_ms: selection.until_ms,
            may_be_restored: selection.allows_restore(),
            source: Source::Stream(reader),
            is_whole: selection.topics.is_empty(),
            skipped: Vec::new(),
        })
    }

    /// Id of the saved cluster.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.manifest.cluster_id
    }

    /// Selected topics, sorted by name.
    #[must_use]
    pub fn topics(&self) -> &[SavedTopic] {
        &self.manifest.topics
    }

    /// Reasons for which [`Selection::skips_unfinished`] has passed over newer backups.
    #[must_use]
    pub fn skipped(&self) -> &[ArchiveError] {
        &self.skipped
    }

    /// Finds all records that an earlier backup has, and the selected one lacks, by their offsets. It searches the directory
    /// of the selected backup, and `other_dirs`, which must have backups of the same cluster.
    #[must_use]
    pub fn omissions(&self, other_dirs: &[PathBuf]) -> Vec<Omission> {
        let Source::Directory(DirectoryReader { layout, .. }) = &self.source else {
            return Vec::new();
        };
        let others = Vec::from_iter(other_dirs.iter().map(|dir| Layout {
            root: dir.clone(),
            ..layout.clone()
        }));
        let compared = iter::once(layout).chain(&others).flat_map(|layout| {
            // A backup whose manifest cannot be read cannot be restored either.
            let names = layout.manifests().unwrap_or_default().into_iter().rev();
            names.filter_map(move |name| {
                Some(Compared {
                    dir: &layout.root,
                    number: name.number,
                    is_other_history: name.kind == Kind::OtherHistory,
                    topics: layout.manifest(name).ok()?.topics,
                })
            })
        });
        omission::find(self.topics(), self.is_whole, compared)
    }

    /// Whether a restore would bring back no record. Reads until it finds one before [`Selection::until_ms`].
    ///
    /// # Errors
    /// Returns the first damage that it finds.
    pub fn is_empty(mut self) -> Result<bool, ArchiveError> {
        let until_ms = self.until_ms.unwrap_or(u64::MAX);
        while let Some(chunk) = self.next()? {
            let is_selected = self.topics().iter().any(|topic| topic.id == chunk.topic);
            if is_selected && chunk.batches.iter().any(|batch| batch.time_ms() < until_ms) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Finds the selected topics for which an earlier backup has records that the selected backup lacks. Maps the name
    /// of each such topic to the number of that earlier backup.
    ///
    /// Only these earlier backups are searched:
    /// - Backups that are protected from deletion, because they hold records that the cluster has since lost.
    /// - If [`Selection::until_ms`] is set, the last backup before that time.
    #[must_use]
    pub fn earlier_records(&self) -> BTreeMap<String, u64> {
        let mut found = BTreeMap::new();
        let Source::Directory(directory) = &self.source else {
            return found;
        };
        let selected: BTreeMap<_, _> = self
            .topics()
            .iter()
            .map(|topic| (&topic.info.name, topic))
            .collect();
        let mut after_time = selected.clone();
        after_time.retain(|_, topic| self.until_ms.is_some_and(|until_ms| topic.taken_ms >= until_ms));
        // Skip manifests that cannot be read. Their backups cannot be restored, so it would not help to tell the caller
        // about them.
        for name in directory.layout.manifests().unwrap_or_default().into_iter().rev() {
            let is_other_history = name.kind == Kind::OtherHistory;
            if !is_other_history && after_time.is_empty() {
                continue;
            }
            for earlier in directory.layout.manifest(name).unwrap_or_default().topics {
                if let Some(later) = selected.get(&earlier.info.name)
                    && earlier.taken_ms < later.taken_ms
                    && (after_time.remove(&later.info.name).is_some() || is_other_history)
                    && earlier.has_more_than(later)
                {
                    found.entry(earlier.info.name).or_insert(name.number);
                }
            }
        }
        found
    }

    /// Reads all selected records, to check them for damage.
    ///
    /// # Errors
    /// Returns the first damage that it finds.
    pub fn verify(mut self, progress: &Progress) -> Result<(), ArchiveError> {
        self.topics()
            .iter()
            .for_each(|topic| progress.expect(topic.records()));
        while let Some(chunk) = self.next()? {
            progress.add(&chunk.batches);
        }
        Ok(())
    }

    /// Checks the selected files of a backup directory, and returns an error for each damaged file. Does nothing for a
    /// stream.
    ///
    /// After this call, a restore from this archive does not fail on the reported damage. Instead, the restore treats
    /// the rest of each damaged file as lost records, starting at the damage.
    pub fn skip_damage(&mut self, progress: &Progress) -> Vec<ArchiveError> {
        let Source::Directory(directory) = &mut self.source else {
            return Vec::new();
        };
        let topics = &self.manifest.topics;
        topics
            .iter()
            .flat_map(SavedTopic::files)
            .for_each(|file| progress.expect(count(&file.offsets)));
        let mut errors = Vec::new();
        for topic in topics {
            for file in topic.files() {
                if let Err(damage) = reader::check(&directory.layout, &topic.info.name, file, progress) {
                    directory.lost_from.insert(file.name(), damage.from);
                    errors.push(damage.error);
                }
            }
        }
        errors
    }

    /// Reads the next chunk. For a stream, this includes the chunks of topics that are not selected.
    pub(crate) fn next(&mut self) -> Result<Option<Chunk>, ArchiveError> {
        match &mut self.source {
            Source::Directory(reader) => reader.next(),
            Source::Stream(reader) => reader.next(),
        }
    }
}

/// Replaces each topic that has a missing or short file with its newest earlier version that has none. Returns what is wrong
/// with the replaced ones.
fn replace_unfinished(
    layout: &Layout,
    names: &[ManifestName],
    topics: &mut [SavedTopic],
) -> Vec<ArchiveError> {
    let broken_file = |topic: &SavedTopic| topic.files().find(|file| !layout.is_whole(file)).cloned();
    let mut unfinished = BTreeMap::new();
    for topic in topics {
        if let Some(file) = broken_file(topic) {
            unfinished.insert(topic.info.name.clone(), (topic, file));
        }
    }
    let mut replaced = Vec::new();
    for name in names.iter().rev() {
        if unfinished.is_empty() {
            break;
        }
        for earlier in layout.manifest(*name).unwrap_or_default().topics {
            if let Entry::Occupied(entry) = unfinished.entry(earlier.info.name.clone())
                && earlier.taken_ms < entry.get().0.taken_ms
                && broken_file(&earlier).is_none()
            {
                let (topic, file) = entry.remove();
                let cause = format!(
                    "it is missing or short, so {} comes from backup {}",
                    earlier.info.name, name.number
                );
                replaced.push(ArchiveError::damaged(&layout.file_path(&file), cause));
                *topic = earlier;
            }
        }
    }
    replaced
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive")
            .field("cluster_id", &self.cluster_id())
            .finish_non_exhaustive()
    }
}

impl Selection {
    const fn allows_restore(&self) -> bool {
        self.authorities.is_some() || self.accepts_any_signer
    }

    /// For each selected topic, chooses the backup to read it from. `manifests` must be ordered newest first.
    ///
    /// By default, a topic is read from the newest backup that contains it. If `until_ms` is set, the oldest backup
    /// taken at or after that time is preferred. That backup is recent enough, and newer backups may lack old records
    /// that have since been deleted. A backup that is dated after a later one does not count, because its clock was ahead.
    fn choose(
        &self,
        path: &Path,
        manifests: impl IntoIterator<Item = Result<Manifest, ArchiveError>>,
    ) -> Result<Manifest, ArchiveError> {
        let reaches_time =
            |topic: &SavedTopic| self.until_ms.is_some_and(|until_ms| topic.taken_ms >= until_ms);
        let mut cluster_id = None;
        let mut chosen = BTreeMap::<String, SavedTopic>::new();
        for manifest in manifests {
            let manifest = manifest?;
            let is_newest = cluster_id.replace(manifest.cluster_id).is_none();
            let may_improve = manifest.topics.iter().any(reaches_time);
            for topic in manifest.topics {
                let name = &topic.info.name;
                let is_in_order = chosen
                    .get(name)
                    .is_none_or(|later| topic.taken_ms <= later.taken_ms);
                let fits_time = reaches_time(&topic) && is_in_order;
                let is_better = match self.topics.is_empty() {
                    true => is_newest || fits_time,
                    false => self.topics.contains(name) && (!chosen.contains_key(name) || fits_time),
                };
                if is_better {
                    chosen.insert(name.clone(), topic);
                }
            }
            if !may_improve && self.topics.iter().all(|name| chosen.contains_key(name)) {
                break;
            }
        }
        if let Some(name) = self.topics.iter().find(|name| !chosen.contains_key(*name)) {
            return Err(ArchiveError::not_found(path, format!("topic {name}")));
        }
        Ok(Manifest {
            cluster_id: cluster_id.unwrap_or_default(),
            topics: chosen.into_values().collect(),
        })
    }
}
