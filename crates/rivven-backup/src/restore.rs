//! Restores the records of topics from a backup, along with the offsets of their consumer groups.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::TopicId;
use rivven_consumer::restored_offset;
use rivven_group::GroupError;
use rivven_log::{Batch, PartitionLog, RESTORING_SETTING, RestoredEpochs};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    AT_ONCE,
    archive::Archive,
    backups::Backups,
    error::ArchiveError,
    manifest::{GroupOffsets, SavedTopic},
    progress::Progress,
};

/// Name of the topic setting that lists damaged records whose loss an operator has accepted.
///
/// A restore drops this setting, because the damage was in the files of the original cluster. The backup has
/// placeholders for the lost records, so the restored topic has no loss to accept.
const ACCEPTED_LOSS: &str = "x-accepted-loss";

/// Interval at which a restore checks whether the members of a group have given up the topic.
const RELEASE_POLL: Duration = Duration::from_millis(250);

/// Topic into which a saved topic is restored.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreTarget {
    /// Name of the target topic. The topic must have as many partitions as the saved topic, and must have the setting
    /// [`rivven_log::RESTORING_SETTING`].
    pub name: String,
    /// Number of partitions, counted from partition 0, whose restored records keep the leader epochs from the backup
    /// ([`RestoredEpochs::Saved`]). In the remaining partitions, restored records get the epoch of the current leader.
    /// Default 0.
    pub partitions_with_saved_epochs: u32,
    /// Whether the saved offsets of consumer groups are restored too. Default `true`.
    pub has_groups: bool,
}

impl RestoreTarget {
    /// Creates a target for the topic `name`, with default options.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            partitions_with_saved_epochs: 0,
            has_groups: true,
        }
    }

    /// Names the records that a restore brings back, as `SAVED-ID/TAKEN-MS/UNTIL-MS`. An interrupted restore continues only
    /// from the same source.
    #[must_use]
    pub fn source(saved: &SavedTopic, until_ms: Option<u64>) -> String {
        format!(
            "{}/{}/{}",
            saved.id.0,
            saved.taken_ms,
            until_ms.unwrap_or(u64::MAX)
        )
    }

    /// Changes of settings that close this topic to clients, together with those of the user.
    ///
    /// [`RESTORING_SETTING`] gets the value `SOURCE:PARTITIONS-WITH-SAVED-EPOCHS`.
    #[must_use]
    pub fn closing(
        &self,
        source: &str,
        of_user: &[(String, Option<String>)],
    ) -> BTreeMap<String, Option<String>> {
        let mut changes = BTreeMap::from([(ACCEPTED_LOSS.to_owned(), None)]);
        changes.extend(of_user.iter().cloned());
        let value = format!("{source}:{}", self.partitions_with_saved_epochs);
        changes.insert(RESTORING_SETTING.to_owned(), Some(value));
        changes
    }

    /// [`Self::partitions_with_saved_epochs`] of the unfinished restore that has left `value` in [`RESTORING_SETTING`];
    /// `None` if that has another source.
    #[must_use]
    pub fn continued(value: &str, source: &str) -> Option<u32> {
        value.strip_prefix(source)?.strip_prefix(':')?.parse().ok()
    }

    /// Counts the partitions whose records can keep their epochs, given the epoch in which each partition is restored.
    ///
    /// The count begins at partition 0, and stops at the first whose epoch is not higher than those of its saved records.
    pub fn with_later_epochs(epochs: impl IntoIterator<Item = u64>, saved: &SavedTopic) -> u32 {
        let pairs = epochs.into_iter().zip(&saved.partitions);
        let later = pairs.take_while(|(epoch, saved)| *epoch > saved.epoch.0);
        u32::try_from(later.count()).unwrap_or(u32::MAX)
    }
}

/// Summary of what was restored into one topic.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoredTopic {
    /// Number of records.
    pub records: u64,
    /// Number of consumer groups that have an offset in the topic.
    pub groups: usize,
    /// Time of the oldest record, in milliseconds since 1970. Retention measures the record's age from this time.
    pub oldest_ms: Option<u64>,
}

/// Identifies a saved partition: the id that its topic has in the backup, and the partition number.
type Key = (TopicId, u32);

impl Backups {
    /// Restores the topics of `archive`. The n-th saved topic is restored into the n-th element of `targets`.
    ///
    /// To continue after an error, call this method again with the same arguments. A target topic serves clients only
    /// after you remove its [`rivven_log::RESTORING_SETTING`].
    ///
    /// # Errors
    /// Returns an [`ArchiveError`] if the restore fails, or if `archive` was opened without
    /// [`authorities`](crate::Selection::authorities). Existing records are never replaced.
    pub async fn restore(
        &self,
        archive: Archive,
        targets: &[RestoreTarget],
        progress: &Progress,
    ) -> Result<Vec<RestoredTopic>, ArchiveError> {
        if !archive.may_be_restored {
            return Err(ArchiveError::NoAuthority);
        }
        let topics = archive.topics().to_vec();
        let mut partitions = BTreeMap::new();
        for (topic, target) in topics.iter().zip(targets) {
            progress.expect(topic.records());
            let mut opening = Vec::new();
            for (number, saved) in (0..).zip(&topic.partitions) {
                opening.push((number, saved.offsets.end));
            }
            let mut opening = stream::iter(opening)
                .map(|(number, end)| self.open(target, number, end))
                .buffered(AT_ONCE);
            while let Some(partition) = opening.try_next().await? {
                partitions.insert((topic.id, partition.log.partition()), partition);
            }
        }
        self.copy(archive, &mut partitions, progress).await?;
        let ids = partitions
            .values()
            .map(|partition| partition.log.topic_id())
            .collect();
        let (mut present, _) = self.group_offsets(&ids).await?;
        let mut restored = Vec::new();
        for (topic, target) in topics.iter().zip(targets) {
            let own: Vec<&Partition> = partitions
                .range((topic.id, 0)..=(topic.id, u32::MAX))
                .map(|(_, partition)| partition)
                .collect();
            let mut groups = 0;
            if let Some(id) = own.first().map(|partition| partition.log.topic_id()) {
                let offsets: Vec<_> = own.iter().map(|partition| partition.offsets.clone()).collect();
                let changes = changed_offsets(
                    topic,
                    target,
                    id,
                    &offsets,
                    present.remove(&id).unwrap_or_default(),
                );
                groups = changes.len();
                self.set_offsets(&target.name, id, changes).await?;
            }
            restored.push(RestoredTopic {
                records: own.iter().map(|partition| partition.records).sum(),
                groups,
                oldest_ms: own.iter().filter_map(|partition| partition.oldest_ms).min(),
            });
        }
        Ok(restored)
    }

    async fn open(
        &self,
        target: &RestoreTarget,
        number: u32,
        saved_end: u64,
    ) -> Result<Partition, ArchiveError> {
        let epochs = match number < target.partitions_with_saved_epochs {
            true => RestoredEpochs::Saved,
            false => RestoredEpochs::Current,
        };
        let failed = ArchiveError::log(&target.name);
        let log = self.logs.partition(&target.name, number).await.map_err(&failed)?;
        Ok(Partition {
            stored_end: log.restore(0, &[], epochs).await.map_err(&failed)?,
            topic: target.name.clone(),
            log,
            epochs,
            offsets: saved_end..saved_end,
            stage: Stage::Unread,
            records: 0,
            oldest_ms: None,
        })
    }

    /// Sends all chunks of `archive` to the leaders of their partitions. The chunks of each partition are sent in
    /// order.
    async fn copy(
        &self,
        mut archive: Archive,
        partitions: &mut BTreeMap<Key, Partition>,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        let until_ms = archive.until_ms.unwrap_or(u64::MAX);
        let mut calls = Calls::default();
        loop {
            let (chunk, rest) = self.blocking(move || Ok((archive.next()?, archive))).await?;
            archive = rest;
            let Some(chunk) = chunk else {
                break;
            };
            let key = (chunk.topic, chunk.partition);
            if let Some(partition) = partitions.get_mut(&key) {
                progress.add(&chunk.batches);
                let batches = partition.take(chunk.batches, until_ms);
                if !batches.is_empty() {
                    calls.send(self, key, partition, batches).await?;
                }
            }
        }
        // An empty partition still needs one call, to restore the partition's start offset.
        for (key, partition) in partitions {
            if partition.offsets.is_empty() {
                calls.send(self, *key, partition, Vec::new()).await?;
            }
        }
        while !calls.0.is_empty() {
            calls.finish(0).await?;
        }
        Ok(())
    }

    async fn set_offsets(&self, topic: &str, id: TopicId, changes: GroupOffsets) -> Result<(), ArchiveError> {
        for (group, offsets) in changes {
            let handle = self.groups.group(&group)?;
            let deadline = Instant::now() + self.timeout;
            let mut result = handle.restore_topic(id, &offsets).await;
            // Members give up the partitions of a closed topic, and dead ones lose them when their sessions end.
            while matches!(result, Err(GroupError::NotEmpty)) && Instant::now() < deadline {
                sleep(RELEASE_POLL).await;
                result = handle.restore_topic(id, &offsets).await;
            }
            match result {
                Err(GroupError::NotEmpty) => {
                    return Err(ArchiveError::GroupReads {
                        group,
                        topic: topic.to_owned(),
                    });
                }
                result => result?,
            }
        }
        Ok(())
    }
}

/// Partition that is being restored.
struct Partition {
    topic: String,
    log: PartitionLog,
    epochs: RestoredEpochs,
    /// End offset of the records that earlier attempts have restored.
    stored_end: u64,
    /// Range of offsets that the restore has covered so far.
    offsets: Range<u64>,
    stage: Stage,
    /// Number of records restored so far, not counting placeholders for lost records.
    records: u64,
    oldest_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unread,
    Reading,
    /// The time of a record has reached the cut-off `until_ms`, so that record and all later records are skipped.
    Ended,
}

impl Partition {
    /// Adds `batches` to this partition's restore progress, and returns the batches that must be sent to the
    /// partition's leader. The first batch with a timestamp at or after `until_ms` is dropped without being counted,
    /// and so are all later batches.
    fn take(&mut self, mut batches: Vec<Batch>, until_ms: u64) -> Vec<Batch> {
        batches.retain(|batch| {
            if self.stage == Stage::Unread {
                self.stage = Stage::Reading;
                self.offsets = batch.offset()..batch.offset();
            }
            if self.stage == Stage::Ended || batch.time_ms() >= until_ms {
                self.stage = Stage::Ended;
                return false;
            }
            self.offsets.end = batch.end();
            if !batch.is_placeholder() {
                self.records += batch.end() - batch.offset();
                self.oldest_ms.get_or_insert(batch.time_ms());
            }
            // An interrupted restore may already have stored some batches. Skip them, but resend the last stored batch.
            // The leader uses that batch to check that the topic holds the same records as the backup.
            batch.end() >= self.stored_end
        });
        batches
    }
}

/// Calls in flight, the oldest first. Each partition has at most one call in flight.
#[derive(Default)]
struct Calls(VecDeque<Call>);

struct Call {
    key: Key,
    task: JoinHandle<Option<Result<u64, ArchiveError>>>,
}

impl Calls {
    async fn send(
        &mut self,
        backups: &Backups,
        key: Key,
        partition: &Partition,
        batches: Vec<Batch>,
    ) -> Result<(), ArchiveError> {
        match self.0.iter().position(|call| call.key == key) {
            Some(index) => self.finish(index).await?,
            None if self.0.len() >= AT_ONCE => self.finish(0).await?,
            None => {}
        }
        let topic = partition.topic.clone();
        let log = partition.log.clone();
        let start = partition.offsets.start;
        let epochs = partition.epochs;
        let task = backups.tasks.spawn(async move {
            log.restore(start, &batches, epochs)
                .await
                .map_err(ArchiveError::log(&topic))
        });
        self.0.push_back(Call { key, task });
        Ok(())
    }

    async fn finish(&mut self, index: usize) -> Result<(), ArchiveError> {
        if let Some(mut call) = self.0.remove(index) {
            (&mut call.task)
                .await
                .ok()
                .flatten()
                .ok_or(ArchiveError::Stopped)??;
        }
        Ok(())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Computes the committed offsets that a restore must write for each consumer group of the target topic `id`.
/// `restored` holds the range of restored records in each partition.
///
/// A group can have two offsets for a partition: one that the cluster already has (`present`), and one in the backup of
/// the records (`topic`). The cluster's offset normally wins. It was restored together with the key-value map and the
/// replicated states, so it matches the data that the consumer has written there.
///
/// The backup's offset wins in two cases:
/// - The cluster's offset lies before the restored records.
/// - The target topic has a different id from the saved topic.
///
/// Each position beyond the end of its partition is lowered to that end, also one in the list of failed records. Otherwise
/// the group would skip new records.
pub(crate) fn changed_offsets(
    topic: &SavedTopic,
    target: &RestoreTarget,
    id: TopicId,
    restored: &[Range<u64>],
    mut present: GroupOffsets,
) -> GroupOffsets {
    let mut changes = if target.has_groups {
        topic.groups.clone()
    } else {
        GroupOffsets::new()
    };
    for group in present.keys() {
        changes.entry(group.clone()).or_default();
    }
    for (group, offsets) in &mut changes {
        let mut saved = std::mem::take(offsets);
        let present = present.remove(group).unwrap_or_default();
        for (number, range) in (0..).zip(restored) {
            let wanted = match present
                .get(&number)
                .filter(|offset| offset.position >= range.start)
            {
                // The target topic is not the topic that was saved. An offset that the group already has in the target
                // topic is therefore unrelated to the restored records. Replace it with the offset from the backup. If
                // the backup has none, use the offset of the first restored record.
                Some(_) if id != topic.id => saved.remove(&number).or_else(|| Some(range.start.into())),
                Some(offset) => {
                    let without_epochs = restored_offset(offset, u64::MAX);
                    let is_cut = restored_offset(offset, range.end) != without_epochs;
                    let has_valid_epochs =
                        without_epochs == *offset || number < target.partitions_with_saved_epochs;
                    (is_cut || !has_valid_epochs).then(|| offset.clone())
                }
                None => saved.remove(&number),
            };
            offsets.extend(wanted.map(|offset| (number, restored_offset(&offset, range.end))));
        }
    }
    changes
}
