//! [`Archive`]: the topics of one backup, for reading.

use std::{collections::BTreeMap, fmt, io::Read, path::Path};

use crate::{
    directory::{
        layout::{Kind, Layout},
        reader::{self, DirectoryReader},
    },
    error::ArchiveError,
    manifest::{Chunk, Manifest, SavedTopic, count},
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
}

/// Reader for the saved topics in a backup directory or a stream. Its methods block.
pub struct Archive {
    pub(crate) manifest: Manifest,
    pub(crate) until_ms: Option<u64>,
    source: Source,
}

enum Source {
    Directory(DirectoryReader),
    Stream(StreamReader),
}

impl Archive {
    /// Opens a directory that [`Backups::save`](crate::Backups::save) has written.
    ///
    /// # Errors
    /// The selected backup or topic is missing, or a manifest that must be read to find it is damaged.
    pub fn open(dir: &Path, selection: &Selection) -> Result<Self, ArchiveError> {
        let layout = Layout::of(dir);
        let mut names = layout.expected_manifests()?;
        if let Some(number) = selection.backup {
            names.retain(|name| name.number == number);
            if names.is_empty() {
                return Err(ArchiveError::not_found(dir, format!("backup {number}")));
            }
        }
        let manifests = names.into_iter().rev().map(|name| layout.manifest(name));
        let manifest = selection.choose(dir, manifests)?;
        let source = Source::Directory(DirectoryReader::new(layout, &manifest.topics));
        Ok(Self {
            manifest,
            until_ms: selection.until_ms,
            source,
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
        let (reader, manifest) = StreamReader::begin(input, name)?;
        Ok(Self {
            manifest: selection.choose(name, [Ok(manifest)])?,
            until_ms: selection.until_ms,
            source: Source::Stream(reader),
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

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive")
            .field("cluster_id", &self.cluster_id())
            .finish_non_exhaustive()
    }
}

impl Selection {
    /// For each selected topic, chooses the backup to read it from. `manifests` must be ordered newest first.
    ///
    /// By default, a topic is read from the newest backup that contains it. If `until_ms` is set, the oldest backup
    /// taken at or after that time is preferred. That backup is recent enough, and newer backups may lack old records
    /// that have since been deleted.
    fn choose(
        &self,
        path: &Path,
        manifests: impl IntoIterator<Item = Result<Manifest, ArchiveError>>,
    ) -> Result<Manifest, ArchiveError> {
        let reaches_time =
            |topic: &SavedTopic| self.until_ms.is_some_and(|until_ms| topic.taken_ms >= until_ms);
        let mut cluster_id = None;
        let mut chosen = BTreeMap::new();
        for manifest in manifests {
            let manifest = manifest?;
            let is_newest = cluster_id.replace(manifest.cluster_id).is_none();
            let may_improve = manifest.topics.iter().any(reaches_time);
            for topic in manifest.topics {
                let name = &topic.info.name;
                let is_better = match self.topics.is_empty() {
                    true => is_newest || reaches_time(&topic),
                    false => {
                        self.topics.contains(name) && (!chosen.contains_key(name) || reaches_time(&topic))
                    }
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
