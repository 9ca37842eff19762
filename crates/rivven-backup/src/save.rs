//! Saves backups of records to a directory or to a stream.

mod foundings;
mod source;

use std::{
    collections::BTreeMap,
    io::Write,
    path::Path,
    sync::{Arc, Mutex},
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{
    TopicId, WriteError,
    lifecycle::{BackupNote, BackupRun},
    monitoring::unix_ms,
};
use rivven_group::GroupError;
use rivven_types::internal::lock;
use tokio::sync::Semaphore;

use self::source::{Next, PlannedTopic, Source};
use crate::{
    AT_ONCE,
    backups::Backups,
    directory::{layout::Kind, writer::DirectoryWriter},
    error::ArchiveError,
    manifest::{Chunk, Manifest, SavedPartition, SavedTopic, count},
    options::SaveOptions,
    progress::Progress,
    stream::StreamWriter,
};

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
    /// First error of each group that has a key which is no offset. The backup has all other offsets.
    pub unreadable_offsets: Vec<GroupError>,
    /// Damage that was found in files of earlier backups. This backup has new copies of their records.
    pub damage: Vec<ArchiveError>,
}

impl Backups {
    /// Adds a backup to `dir`. Copies only the records that the directory lacks, even if an earlier backup was
    /// interrupted. Checks the files that it takes over, and copies a partition again if one of them is damaged.
    ///
    /// # Errors
    /// Fails if the volume of earlier backups is not mounted, or if no topic could be saved. If only some topics fail, the
    /// call succeeds and [`Saved::failures`] names them.
    pub async fn save(
        &self,
        dir: &Path,
        options: &SaveOptions,
        progress: &Progress,
    ) -> Result<Saved, ArchiveError> {
        let mut run = BackupRun::now(None);
        let saved = Box::pin(self.add_backup(dir, options, progress, &mut run)).await;
        let error = saved.as_ref().map_or_else(Some, |saved| saved.failures.first());
        run.failure = error.map(ToString::to_string);
        // A failure concerns the cluster only if it expects these backups.
        if saved.is_ok()
            || options
                .note
                .as_ref()
                .is_some_and(|note| note.interval_s.is_some())
        {
            let dir_of_run = dir.to_owned();
            let free = self
                .blocking(move || Ok(BackupRun::free_bytes_in(&dir_of_run)))
                .await;
            run.free_bytes = free.ok().flatten();
            self.note_run(dir, options, &run).await;
        }
        saved
    }

    async fn add_backup(
        &self,
        dir: &Path,
        options: &SaveOptions,
        progress: &Progress,
        run: &mut BackupRun,
    ) -> Result<Saved, ArchiveError> {
        let note = options.note_for(dir);
        self.check_volume(dir, note.node).await?;
        let lineage = self.lineage().await?;
        let taken_ms = unix_ms();
        let bytes_before = progress.bytes();
        let open = {
            let dir = dir.to_owned();
            let options = options.clone();
            let own = lineage.ids.clone();
            move || DirectoryWriter::open(&dir, taken_ms, &options, own)
        };
        let directory = Arc::new(self.blocking(open).await?);
        let readable = options.readable_topics();
        let (planned, unreadable_offsets) = self.plan(&readable, taken_ms, Some(&lineage.founding)).await?;
        let known_s = self.last_known_s(&note, options).await;
        let found = Vec::from_iter(planned.iter().flatten());
        Box::pin(self.sort_out_foundings(&directory, &lineage, known_s, &found)).await?;
        if self.knows_no_backup(&note).await {
            self.keep_uncomparable(&directory, &planned).await?;
        }
        self.keep_lost_topics(&directory, known_s, options, &planned)
            .await?;
        for topic in planned.iter().flatten() {
            progress.expect(new_records(&directory, &topic.saved));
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
        let damage = directory.take_damage();
        let new = topics.clone();
        // A retry copies only some topics, and so says nothing about the rate.
        let written_bytes = options
            .skipped
            .is_empty()
            .then(|| progress.bytes() - bytes_before);
        let mut measured = run.clone();
        let finish = move || {
            directory.keep_unknown(known_s)?;
            let number = directory.finish(new, is_carried, kind)?;
            if let Some(written_bytes) = written_bytes {
                directory.measure(&mut measured, written_bytes);
            }
            Ok((number, measured))
        };
        let (number, measured) = self.blocking(finish).await?;
        *run = measured;
        run.taken_s = taken_ms / 1_000;
        run.has_listed = options.is_whole_cluster;
        let not_noted = self.note(&topics, taken_ms).await.err();
        Ok(Saved {
            number: Some(number),
            topics,
            failures,
            other_history,
            not_noted,
            unreadable_offsets,
            damage,
        })
    }

    /// Time of the last backup in the place of `note` that the cluster remembers. For a run of all topics, only such runs count.
    async fn last_known_s(&self, note: &BackupNote, options: &SaveOptions) -> Option<u64> {
        let stored = note.load(&self.kv).await.ok()??;
        let known_s = match options.is_whole_cluster {
            true => stored.listed_s,
            false => stored.listed_s.max(stored.taken_s),
        };
        known_s.filter(|_| stored.place == note.place)
    }

    /// Whether the cluster remembers no run of the writer of `note`, as after a start on old disks.
    async fn knows_no_backup(&self, note: &BackupNote) -> bool {
        // A schedule also notes the time of a backup that it has only found.
        let has_no_run = |stored: BackupNote| {
            stored.listed_s.is_none() && (stored.node.is_some() || stored.taken_s.is_none())
        };
        let stored = note.load(&self.kv).await;
        stored.is_ok_and(|stored| stored.is_none_or(has_no_run))
    }

    /// Sets the previous backup aside if a partition begins after its saved records. No record then shows that both are of one
    /// history.
    async fn keep_uncomparable(
        &self,
        directory: &Arc<DirectoryWriter>,
        planned: &[Result<PlannedTopic, ArchiveError>],
    ) -> Result<(), ArchiveError> {
        let is_passed = |saved: &SavedTopic| {
            let current = planned.iter().flatten().find(|topic| topic.saved.id == saved.id);
            current.is_some_and(|current| saved.ends_before(&current.saved))
        };
        if directory.newest_previous(is_passed).is_none() {
            return Ok(());
        }
        let directory = Arc::clone(directory);
        self.blocking(move || directory.keep_previous()).await
    }

    /// Sets the previous backup aside if it has a topic that the cluster lacks, and the cluster does not remember that backup.
    /// Nobody has deleted such a topic: the cluster has started on empty or old disks.
    async fn keep_lost_topics(
        &self,
        directory: &Arc<DirectoryWriter>,
        known_s: Option<u64>,
        options: &SaveOptions,
        planned: &[Result<PlannedTopic, ArchiveError>],
    ) -> Result<(), ArchiveError> {
        let exists = options.carried_topics();
        let ids = BTreeMap::from_iter(
            planned
                .iter()
                .flatten()
                .map(|topic| (&topic.saved.info.name, topic.saved.id)),
        );
        let is_missing = |topic: &SavedTopic| {
            let name = &topic.info.name;
            !exists(name) || ids.get(name).is_some_and(|id| *id != topic.id)
        };
        let Some(missing_ms) = directory.newest_previous(|topic| topic.records() > 0 && is_missing(topic))
        else {
            return Ok(());
        };
        if known_s >= Some(missing_ms / 1_000) {
            return Ok(());
        }
        let directory = Arc::clone(directory);
        self.blocking(move || directory.keep_previous()).await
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
        let (planned, unreadable_offsets) = self.plan(&options.readable_topics(), taken_ms, None).await?;
        let planned: Vec<PlannedTopic> = planned.into_iter().collect::<Result<_, _>>()?;
        let sources: Vec<Source> = planned.iter().flat_map(PlannedTopic::sources).collect();
        let topics: Vec<SavedTopic> = planned.into_iter().map(|topic| topic.saved).collect();
        topics.iter().for_each(|topic| progress.expect(topic.records()));
        let manifest = Manifest {
            cluster_id: options.cluster_id.clone(),
            topics: topics.clone(),
        };
        let signer = options.signer.clone();
        let writer = self
            .blocking(move || Ok(StreamWriter::begin(output, &manifest, signer)))
            .await?;
        let writer = Arc::new(Mutex::new(writer.map_err(ArchiveError::io(name))?));
        let copies =
            stream::iter(sources).map(|source| self.stream_partition(source, &writer, name, progress));
        copies.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        let finished = self.blocking(move || Ok(lock(&writer).finish())).await?;
        finished.map_err(ArchiveError::io(name))?;
        self.note_run(Path::new("/dev/stdout"), options, &BackupRun::now(None))
            .await;
        let not_noted = self.note(&topics, taken_ms).await.err();
        Ok(Saved {
            number: None,
            topics,
            failures: Vec::new(),
            other_history: None,
            not_noted,
            unreadable_offsets,
            damage: Vec::new(),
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

    /// A failure is only logged: the backup is good, and the cluster reports it as overdue if that goes on.
    async fn note_run(&self, place: &Path, options: &SaveOptions, run: &BackupRun) {
        if let Err(cause) = options.note_for(place).store(&self.kv, Some(run)).await {
            tracing::warn!(cause, "the cluster has not learned of this backup");
        }
    }

    async fn note(&self, topics: &[SavedTopic], taken_ms: u64) -> Result<(), WriteError> {
        let ids: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
        let notes = stream::iter(ids).map(|id| self.logs.note_backup(id, taken_ms));
        notes.buffer_unordered(AT_ONCE).try_collect().await
    }
}

/// Number of the planned records of `topic` that `directory` lacks.
fn new_records(directory: &DirectoryWriter, topic: &SavedTopic) -> u64 {
    let of_partition = |(number, partition): (u32, &SavedPartition)| {
        let saved_end = directory
            .head(topic.id, number)
            .map_or(0, |head| head.offsets.end);
        count(&(saved_end.max(partition.offsets.start)..partition.offsets.end))
    };
    (0..)
        .zip(&topic.partitions)
        .map(of_partition)
        .fold(0, u64::saturating_add)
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
