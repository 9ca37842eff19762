//! Saves backups of records to a directory or to a stream.

mod source;

use std::{
    collections::BTreeSet,
    io::Write,
    num::NonZeroUsize,
    path::Path,
    sync::{Arc, Mutex},
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{TopicId, WriteError, raft::DiskReserve, unix_ms};
use rivven_log::RESTORING_SETTING;
use tokio::sync::Semaphore;

use self::source::{Next, PlannedTopic, Source};
use crate::{
    AT_ONCE,
    backups::Backups,
    directory::{layout::Kind, writer::DirectoryWriter},
    error::ArchiveError,
    lock,
    manifest::{Chunk, Manifest, SavedPartition, SavedTopic, TopicInfo, count},
    progress::Progress,
    stream::StreamWriter,
};

/// Options that select what a backup contains, and how many backups are kept.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SaveOptions {
    /// Whether the list of topics to save contains every topic of the cluster. Default `false`.
    ///
    /// This decides what happens to a topic that is in the previous backup, but not in the list. If `false`, the topic
    /// is carried over unchanged into the new backup. If `true`, the topic counts as deleted, and is left out.
    ///
    /// If `true`, topics that are currently being restored are not saved.
    pub is_whole_cluster: bool,
    /// Number of backups that a directory keeps of each topic. Default: all.
    ///
    /// A backup counts only for the topics that it has saved, and not for those that it has carried over.
    pub keep: Option<NonZeroUsize>,
    cluster_id: String,
    topics: Vec<TopicInfo>,
    /// Names of topics that are carried over unchanged, although they are in `topics`.
    pub(crate) skipped: BTreeSet<String>,
    pub(crate) raft_reserve: Option<DiskReserve>,
}

impl SaveOptions {
    /// Creates options that save `topics` of the cluster with the id `cluster_id`.
    #[must_use]
    pub const fn new(cluster_id: String, topics: Vec<TopicInfo>) -> Self {
        Self {
            is_whole_cluster: false,
            keep: None,
            cluster_id,
            topics,
            skipped: BTreeSet::new(),
            raft_reserve: None,
        }
    }

    /// Returns a function that tells whether a topic of the previous backup stays in the new one, if the run has not
    /// saved it. Only a run of the whole cluster can know that a topic was deleted.
    pub(crate) fn carried_topics(&self) -> impl Fn(&str) -> bool + use<> {
        let existing: BTreeSet<String> = self.topics.iter().map(|topic| topic.name.clone()).collect();
        let is_whole_cluster = self.is_whole_cluster;
        move |name: &str| !is_whole_cluster || existing.contains(name)
    }

    pub(crate) fn readable_topics(&self) -> Vec<TopicInfo> {
        let mut topics = self.topics.clone();
        topics.retain(|topic| !self.skipped.contains(&topic.name));
        topics.retain(|topic| !(self.is_whole_cluster && topic.settings.contains_key(RESTORING_SETTING)));
        topics
    }
}

/// Result of a backup.
#[derive(Debug)]
#[non_exhaustive]
pub struct Saved {
    /// Number of the backup in its directory; `None` for a stream.
    pub number: Option<u64>,
    /// Topics that are saved.
    pub topics: Vec<SavedTopic>,
    /// Errors of the topics that could **not** be saved. For each of these topics, the new backup has the same records
    /// as the previous backup.
    pub failures: Vec<ArchiveError>,
    /// Number of the previous backup, if it holds records that the cluster has since lost. Such a backup is never
    /// deleted automatically.
    pub other_history: Option<u64>,
    /// Error that occurred while recording this backup in the cluster. If set, the cluster's status does not show the
    /// backup.
    pub not_noted: Option<WriteError>,
}

impl Backups {
    /// Adds a backup to `dir`. Copies only the records that the directory lacks, even if an earlier backup was
    /// interrupted.
    ///
    /// # Errors
    /// Fails if no topic could be saved. If only some topics fail, the call succeeds and [`Saved::failures`] names
    /// them.
    pub async fn save(
        &self,
        dir: &Path,
        options: &SaveOptions,
        progress: &Progress,
    ) -> Result<Saved, ArchiveError> {
        let taken_ms = unix_ms();
        let open = {
            let dir = dir.to_owned();
            let options = options.clone();
            move || {
                DirectoryWriter::open(
                    &dir,
                    &options.cluster_id,
                    taken_ms,
                    options.keep,
                    options.raft_reserve.as_ref(),
                )
            }
        };
        let directory = Arc::new(self.blocking(open).await?);
        let planned = self.plan(&options.readable_topics(), taken_ms).await?;
        for topic in planned.iter().flatten() {
            for (number, partition) in (0..).zip(&topic.saved.partitions) {
                let saved_end = directory
                    .head(topic.saved.id, number)
                    .map_or(0, |head| head.offsets.end);
                progress.expect(count(
                    &(saved_end.max(partition.offsets.start)..partition.offsets.end),
                ));
            }
        }
        let copier = Copier {
            backups: self,
            directory: &directory,
            progress,
            permits: Semaphore::new(AT_ONCE),
        };
        let mut results = stream::iter(planned)
            .map(|topic| copier.topic(topic))
            .buffered(AT_ONCE);
        let mut topics = Vec::new();
        let mut failures = Vec::new();
        while let Some(result) = results.next().await {
            match result {
                Ok(topic) => topics.push(topic),
                Err(error) => failures.push(error),
            }
        }
        let directory = Arc::clone(&directory);
        if topics.is_empty() && !failures.is_empty() {
            // Ignore an error in saving the progress, because the caller should get the error of the first failed
            // topic.
            let _ = self.blocking(move || directory.store_heads()).await;
            return Err(failures.swap_remove(0));
        }
        let kind = if failures.is_empty() {
            Kind::Complete
        } else {
            Kind::Incomplete
        };
        let is_carried = options.carried_topics();
        let other_history = directory.kept_previous();
        let new = topics.clone();
        let number = self
            .blocking(move || directory.finish(new, is_carried, kind))
            .await?;
        let not_noted = self.note(&topics, taken_ms).await.err();
        Ok(Saved {
            number: Some(number),
            topics,
            failures,
            other_history,
            not_noted,
        })
    }

    /// Writes a full backup to `output`. Error messages refer to the output as `name`.
    ///
    /// # Errors
    /// Fails if any topic could not be saved. The stream then lacks its end marker, so it fails verification.
    pub async fn save_to(
        &self,
        output: Box<dyn Write + Send>,
        name: &Path,
        options: &SaveOptions,
        progress: &Progress,
    ) -> Result<Saved, ArchiveError> {
        let taken_ms = unix_ms();
        let planned = self.plan(&options.readable_topics(), taken_ms).await?;
        let planned: Vec<PlannedTopic> = planned.into_iter().collect::<Result<_, _>>()?;
        let sources: Vec<Source> = planned.iter().flat_map(PlannedTopic::sources).collect();
        let topics: Vec<SavedTopic> = planned.into_iter().map(|topic| topic.saved).collect();
        topics.iter().for_each(|topic| progress.expect(topic.records()));
        let manifest = Manifest {
            cluster_id: options.cluster_id.clone(),
            topics: topics.clone(),
        };
        let writer = self
            .blocking(move || Ok(StreamWriter::begin(output, &manifest)))
            .await?;
        let writer = Arc::new(Mutex::new(writer.map_err(ArchiveError::io(name))?));
        let copies =
            stream::iter(sources).map(|source| self.stream_partition(source, &writer, name, progress));
        copies.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        let finished = self.blocking(move || Ok(lock(&writer).finish())).await?;
        finished.map_err(ArchiveError::io(name))?;
        let not_noted = self.note(&topics, taken_ms).await.err();
        Ok(Saved {
            number: None,
            topics,
            failures: Vec::new(),
            other_history: None,
            not_noted,
        })
    }

    async fn stream_partition(
        &self,
        source: Source,
        writer: &Arc<Mutex<StreamWriter>>,
        name: &Path,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        let mut position = SavedPartition::empty_at(source.planned.offsets.start).end();
        let mut has_written = false;
        loop {
            match source.read_after(position).await? {
                Next::Batches { batches, end } => {
                    progress.add(&batches);
                    let chunk = Chunk {
                        topic: source.log.topic_id(),
                        partition: source.log.partition(),
                        batches,
                    };
                    let writer = Arc::clone(writer);
                    let written = self.blocking(move || Ok(lock(&writer).write(&chunk))).await?;
                    written.map_err(ArchiveError::io(name))?;
                    position = end;
                    has_written = true;
                }
                // Retention has removed records before they were saved, which would leave a gap in the saved partition.
                // The records before the gap are already in the stream and cannot be taken back, so the backup fails.
                Next::Expired { .. } if has_written => return Err(source.changed()),
                Next::Expired { start } => position.offset = start,
                Next::End => return Ok(()),
            }
        }
    }

    async fn note(&self, topics: &[SavedTopic], taken_ms: u64) -> Result<(), WriteError> {
        let ids: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
        let notes = stream::iter(ids).map(|id| self.logs.note_backup(id, taken_ms));
        notes.buffer_unordered(AT_ONCE).try_collect().await
    }
}

/// Copies topics into a directory.
struct Copier<'a> {
    backups: &'a Backups,
    directory: &'a Arc<DirectoryWriter>,
    progress: &'a Progress,
    /// Limits how many partitions are copied at a time, across all topics.
    permits: Semaphore,
}

impl Copier<'_> {
    async fn topic(&self, planned: Result<PlannedTopic, ArchiveError>) -> Result<SavedTopic, ArchiveError> {
        let planned = planned?;
        let copies = stream::iter(planned.sources()).map(|source| self.partition(source));
        let partitions = copies.buffered(AT_ONCE).try_collect().await?;
        Ok(SavedTopic {
            partitions,
            ..planned.saved
        })
    }

    async fn partition(&self, source: Source) -> Result<SavedPartition, ArchiveError> {
        let _permit = self.permits.acquire().await;
        let backups = self.backups;
        let topic = source.log.topic_id();
        let number = source.log.partition();
        let begin = |head: Option<SavedPartition>, start: u64| {
            let directory = Arc::clone(self.directory);
            backups.blocking(move || Ok(directory.partition(topic, number, head, start)))
        };
        let directory = Arc::clone(self.directory);
        let mut head = backups
            .blocking(move || Ok(directory.head(topic, number)))
            .await?;
        if let Some(end) = head.as_ref().map(SavedPartition::end)
            && end != source.planned.end()
            && !source.continues(end).await?
        {
            let directory = Arc::clone(self.directory);
            let set_aside = move || {
                directory
                    .keep_previous()
                    .map(|()| directory.forget_head(topic, number))
            };
            backups.blocking(set_aside).await?;
            head = None;
        }
        let mut writer = begin(head, source.planned.offsets.start).await?;
        loop {
            writer = match source.read_after(writer.saved.end()).await? {
                Next::Batches { batches, .. } => {
                    self.progress.add(&batches);
                    backups.blocking(move || writer.append(&batches)).await?
                }
                Next::Expired { start } => begin(None, start).await?,
                Next::End => return Ok(backups.blocking(move || writer.sync()).await?.saved),
            };
        }
    }
}
