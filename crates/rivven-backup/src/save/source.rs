//! Reads from the cluster for a backup: plans the offsets to save, and fetches their batches.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{Position, TopicId};
use rivven_group::GroupError;
use rivven_log::{Batch, LogError, PartitionLog};

use crate::{
    AT_ONCE, CHUNK_BYTES,
    backups::Backups,
    error::ArchiveError,
    manifest::{End, Founding, GroupOffsets, SavedPartition, SavedTopic, TopicInfo},
};

/// Topic to save, with the end offset up to which each of its partitions will be saved.
pub(super) struct PlannedTopic {
    pub(super) saved: SavedTopic,
    pub(super) logs: Vec<PartitionLog>,
}

impl PlannedTopic {
    pub(super) fn sources(&self) -> Vec<Source> {
        let source = |(log, planned): (&PartitionLog, &SavedPartition)| Source {
            topic: self.saved.info.name.clone(),
            log: log.clone(),
            planned: planned.clone(),
        };
        self.logs.iter().zip(&self.saved.partitions).map(source).collect()
    }
}

impl Backups {
    /// Determines the end offset up to which each partition is saved. The offsets of consumer groups are read before
    /// the end offsets, so that no saved group offset lies beyond the saved end of its partition.
    ///
    /// Also returns the errors of keys that are no offsets.
    pub(super) async fn plan(
        &self,
        topics: &[TopicInfo],
        taken_ms: u64,
        founding: Option<&Founding>,
    ) -> Result<(Vec<Result<PlannedTopic, ArchiveError>>, Vec<GroupError>), ArchiveError> {
        let mut opened = Vec::new();
        let mut ids = BTreeSet::new();
        for info in topics {
            let logs = self.logs.partitions(&info.name).await;
            ids.extend(logs.iter().flatten().map(PartitionLog::topic_id));
            opened.push((info.clone(), logs));
        }
        let (groups, unreadable) = self.group_offsets(&ids).await?;
        let groups = &groups;
        let plan = |(info, logs): (TopicInfo, Result<Vec<PartitionLog>, LogError>)| async move {
            let logs = logs.map_err(ArchiveError::log(&info.name))?;
            let partitions = stream::iter(logs.clone())
                .map(extent)
                .buffered(AT_ONCE)
                .try_collect()
                .await;
            let partitions = partitions.map_err(ArchiveError::log(&info.name))?;
            let id = logs.first().ok_or(ArchiveError::Stopped)?.topic_id();
            let groups = groups.get(&id).cloned().unwrap_or_default();
            let saved = SavedTopic {
                info,
                id,
                taken_ms,
                partitions,
                groups,
                is_unproven: false,
                founding: founding.cloned(),
            };
            Ok(PlannedTopic { saved, logs })
        };
        Ok((
            stream::iter(opened).map(plan).buffered(AT_ONCE).collect().await,
            unreadable,
        ))
    }

    /// Reads the offsets that all consumer groups have in `topics`. Also returns the first error of each group with a key
    /// that is no offset: a client can write any key of its own group, and that must not stop a backup or a restore.
    pub(crate) async fn group_offsets(
        &self,
        topics: &BTreeSet<TopicId>,
    ) -> Result<(BTreeMap<TopicId, GroupOffsets>, Vec<GroupError>), ArchiveError> {
        let mut unreadable = Vec::new();
        let mut all = BTreeMap::<TopicId, GroupOffsets>::new();
        let mut scan = self.groups.scan("");
        while let Some(group) = scan.next().await? {
            unreadable.extend(group.unreadable);
            if !group
                .offsets
                .keys()
                .any(|partition| partition.topic.is_some_and(|id| topics.contains(&id)))
            {
                continue;
            }
            // A committed offset can carry metadata, which the scan does not return. Read the group's offsets again to
            // get that metadata.
            let Ok(handle) = self.groups.group(&group.name) else {
                continue;
            };
            for (partition, offset) in handle.each_offset().await?.into_iter().flatten() {
                if let Some(id) = partition.topic.filter(|id| topics.contains(id)) {
                    let offsets = all.entry(id).or_default().entry(group.name.clone()).or_default();
                    offsets.insert(partition.number, offset);
                }
            }
        }
        Ok((all, unreadable))
    }
}

async fn extent(log: PartitionLog) -> Result<SavedPartition, LogError> {
    let offsets = log.offsets().await?;
    Ok(match end_at(&log, offsets.end).await? {
        Some(end) => SavedPartition {
            offsets,
            epoch: end.epoch,
            time_ms: end.time_ms,
            files: Vec::new(),
            runs: 0,
        },
        None => SavedPartition::empty_at(offsets.end),
    })
}

/// Reads the record before `offset`, and returns the position at which it ends. Returns `None` if there is no such
/// record, or if retention has removed it.
async fn end_at(log: &PartitionLog, offset: u64) -> Result<Option<End>, LogError> {
    let Some(last) = offset.checked_sub(1) else {
        return Ok(None);
    };
    match log.read_batches(last, 0).await {
        Ok(batches) => Ok(Some(match batches.first() {
            Some(batch) => End::within(batch, offset),
            // The log has just been truncated, and no longer has the record. Return an `End` with epoch 0, which no
            // real record has. `Source::continues` then sees that the log no longer matches the saved records.
            None => SavedPartition::empty_at(offset).end(),
        })),
        Err(LogError::OffsetOutOfRange { available, .. }) if last < available.start => Ok(None),
        Err(error) => Err(error),
    }
}

/// Partition that is being saved.
pub(super) struct Source {
    topic: String,
    pub(super) log: PartitionLog,
    pub(super) planned: SavedPartition,
}

/// Result of [`Source::read_after`].
pub(super) enum Next {
    Batches {
        batches: Vec<Batch>,
        end: End,
    },
    /// Retention has removed the records that were to be read next. The partition now begins at `start`.
    Expired {
        start: u64,
    },
    End,
}

impl Source {
    /// Whether the partition's log is still a continuation of the saved records, which end at `position`. Returns
    /// `false` if the log has lost some of the saved records.
    pub(super) async fn continues(&self, position: End) -> Result<bool, ArchiveError> {
        if position.offset > self.planned.offsets.end {
            return Ok(false);
        }
        let found = end_at(&self.log, position.offset).await;
        Ok(found
            .map_err(ArchiveError::log(&self.topic))?
            .is_none_or(|found| found == position))
    }

    /// Whether the partition is seen to have the record that ends at `position`.
    pub(super) async fn has_record(&self, position: End) -> bool {
        let found = end_at(&self.log, position.offset).await;
        position.epoch != Position::EMPTY.epoch && found.is_ok_and(|found| found == Some(position))
    }

    pub(super) async fn read_after(&self, position: End) -> Result<Next, ArchiveError> {
        let planned_end = self.planned.offsets.end;
        if position.offset >= planned_end {
            return Ok(Next::End);
        }
        let mut batches = match self.log.read_batches(position.offset, CHUNK_BYTES).await {
            Err(LogError::OffsetOutOfRange { available, .. }) if position.offset < available.start => {
                return Ok(Next::Expired {
                    start: available.start.min(planned_end),
                });
            }
            batches => batches.map_err(ArchiveError::log(&self.topic))?,
        };
        batches.retain(|batch| batch.end() <= planned_end);
        let (first, last) = batches
            .first()
            .zip(batches.last())
            .ok_or_else(|| self.changed())?;
        // Check for divergence from the saved records only if the leader epoch has changed. Within one epoch the log
        // cannot diverge, because a leader never changes records that it has written.
        let is_new_epoch = position.epoch != Position::EMPTY.epoch && first.epoch() != position.epoch;
        if first.offset() != position.offset || is_new_epoch && !self.continues(position).await? {
            return Err(self.changed());
        }
        let end = End::within(last, last.end());
        Ok(Next::Batches { batches, end })
    }

    pub(super) fn changed(&self) -> ArchiveError {
        ArchiveError::Changed {
            topic: self.topic.clone(),
            partition: self.log.partition(),
        }
    }
}
