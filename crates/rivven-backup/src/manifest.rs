//! [`Manifest`]: the content of one backup. `docs/formats/backup.md` describes its bytes.

use std::{cmp::Ordering, collections::BTreeMap, ops::Range, path::Path};

use rivven_cluster::{LeaderEpoch, Position, TopicId};
use rivven_group::Offset;
use rivven_log::Batch;
use serde::{Deserialize, Serialize};

use crate::error::ArchiveError;

/// First line of a stream and of each manifest. It holds the name and the version of the format.
pub(crate) const FORMAT: &str = "rivven-records 1\n";

/// Committed offsets in one topic, by group and partition.
pub(crate) type GroupOffsets = BTreeMap<String, BTreeMap<u32, Offset>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) cluster_id: String,
    pub(crate) topics: Vec<SavedTopic>,
}

/// Definition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicInfo {
    /// Name of the topic.
    pub name: String,
    /// Replicas of each partition.
    pub replication_factor: u16,
    /// Settings that are set on the topic itself. Cluster-wide settings are not included.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

/// Topic in a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedTopic {
    /// Definition of the topic.
    pub info: TopicInfo,
    /// Id that the topic had in the cluster from which it was saved.
    pub id: TopicId,
    /// Time of the backup, in milliseconds since 1970. The backup has all records that were acknowledged before this
    /// time.
    pub taken_ms: u64,
    /// Partitions, sorted by number.
    pub partitions: Vec<SavedPartition>,
    /// Committed offsets of consumer groups, by group and partition. They were read before the end offsets of the
    /// partitions, so that no group offset lies beyond the saved records.
    pub groups: GroupOffsets,
    /// Whether the topic was carried over from a manifest whose origin was not proven.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unproven: bool,
    /// Founding from which the records were saved. `None` in a stream, and in a backup of a release up to 0.1.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) founding: Option<Founding>,
}

/// Identity of the cluster that has had some records. The cluster id is none, because every founding under the same
/// certificates has the same.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Founding {
    pub(crate) id: String,
    /// Data directory of a member. A cluster that is restored from this one has another founding, but knows that directory.
    pub(crate) directory: String,
}

impl SavedTopic {
    /// Number of records.
    #[must_use]
    pub fn records(&self) -> u64 {
        let counts = self.partitions.iter().map(|partition| count(&partition.offsets));
        counts.fold(0, u64::saturating_add)
    }

    /// Approximate size of the records in bytes; 0 in a stream.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let of_partition = |partition: &SavedPartition| {
            // The first file may begin with records that have expired.
            let share = |file: &SavedFile| {
                let kept = count(&(file.offsets.start.max(partition.offsets.start)..file.offsets.end));
                u128::from(file.bytes) * u128::from(kept) / u128::from(count(&file.offsets).max(1))
            };
            partition.files.iter().map(share).sum::<u128>()
        };
        u64::try_from(self.partitions.iter().map(of_partition).sum::<u128>()).unwrap_or(u64::MAX)
    }

    /// Tells which of two versions of a topic reaches further, by the records and not by the clock of a backup. `None` if
    /// their partitions disagree, as may those of two histories.
    #[must_use]
    pub fn compare_records(&self, other: &Self) -> Option<Ordering> {
        let last_ms = |topic: &Self| {
            let times_ms = topic.partitions.iter().map(|partition| partition.time_ms);
            times_ms.max().filter(|time_ms| *time_ms > 0)
        };
        // Offsets alone would let the longer log of a lost cluster win over the one that has replaced it.
        let by_time = last_ms(self)
            .zip(last_ms(other))
            .map(|(own, other)| own.cmp(&other));
        if self.id != other.id {
            return by_time;
        }
        let pairs = self.partitions.iter().zip(&other.partitions);
        let by_offsets = pairs.map(|(own, other)| own.offsets.end.cmp(&other.offsets.end));
        let by_count = self.partitions.len().cmp(&other.partitions.len());
        let mut orders = by_offsets
            .chain([by_count])
            .chain(by_time)
            .filter(|order| order.is_ne());
        let first = orders.next().unwrap_or(Ordering::Equal);
        orders.all(|order| order == first).then_some(first)
    }

    /// Fails unless the signature of its manifest, which is in `path`, proves all of this topic.
    pub(crate) fn require_proven(&self, path: &Path) -> Result<(), ArchiveError> {
        if !self.is_unproven && self.files().all(|file| file.sha256.is_some()) {
            return Ok(());
        }
        let cause = format!("no signature covers some records of {}", self.info.name);
        Err(ArchiveError::not_signed(path, cause))
    }

    /// Whether this saved topic has records that a later backup lacks. `later` is the topic of the same name in that
    /// backup. Both backups must be in the same directory.
    pub(crate) fn has_more_than(&self, later: &Self) -> bool {
        let mut pairs = self.partitions.iter().zip(&later.partitions);
        self.id != later.id && self.records() > 0 || pairs.any(|(own, later)| own.has_more_than(later))
    }

    /// Whether a partition has records here, and begins after the last of them in `later`.
    pub(crate) fn ends_before(&self, later: &Self) -> bool {
        let mut pairs = self.partitions.iter().zip(&later.partitions);
        pairs.any(|(own, later)| !own.offsets.is_empty() && own.offsets.end <= later.offsets.start)
    }

    pub(crate) fn founding_id(&self) -> Option<String> {
        self.founding.as_ref().map(|founding| founding.id.clone())
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &SavedFile> {
        self.partitions.iter().flat_map(|partition| &partition.files)
    }
}

/// Partition in a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedPartition {
    /// Offsets of its records.
    pub offsets: Range<u64>,
    /// Leader epoch of the last record; 0 if there is none.
    pub epoch: LeaderEpoch,
    /// Time of the last record; 0 if there is none.
    #[serde(default)]
    pub(crate) time_ms: u64,
    /// Files that hold the partition's records, in offset order. The first file may also contain records before
    /// `offsets.start`. The list is empty if the backup is a stream.
    pub(crate) files: Vec<SavedFile>,
    /// Number of runs that have continued these files. It tells which of them the next run checks for damage.
    #[serde(default)]
    pub(crate) runs: u64,
}

impl SavedPartition {
    pub(crate) const fn empty_at(offset: u64) -> Self {
        Self {
            offsets: offset..offset,
            epoch: Position::EMPTY.epoch,
            time_ms: 0,
            files: Vec::new(),
            runs: 0,
        }
    }

    pub(crate) fn forget_digests(&mut self) {
        self.files.iter_mut().for_each(|file| file.sha256 = None);
    }

    pub(crate) const fn end(&self) -> End {
        End {
            offset: self.offsets.end,
            epoch: self.epoch,
            time_ms: self.time_ms,
        }
    }

    /// Whether this saved partition has records that are missing from `later`, the same partition in a later backup.
    ///
    /// Records count as missing in two cases:
    /// - `later` starts at a higher offset.
    /// - `later` starts with a different batch file. Backups normally continue the same files, but start new files when
    ///   the cluster has lost records of the partition.
    fn has_more_than(&self, later: &Self) -> bool {
        let first_file = |partition: &Self| partition.files.first().map(SavedFile::name);
        !self.offsets.is_empty()
            && (self.offsets.start < later.offsets.start || first_file(self) != first_file(later))
    }
}

/// End of a record: the offset after the record, and the record's leader epoch and timestamp.
///
/// The epoch and the timestamp together identify the record. The epoch alone would not, because a cluster reuses epochs
/// if all its disks are rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) offset: u64,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) time_ms: u64,
}

impl End {
    /// Describes the record just before `offset`, taking its leader epoch and timestamp from `batch`. The batch must
    /// contain that record.
    pub(crate) const fn within(batch: &Batch, offset: u64) -> Self {
        Self {
            offset,
            epoch: batch.epoch(),
            time_ms: batch.time_ms(),
        }
    }
}

/// The part of a batch file that one backup uses. That part starts at the beginning of the file. Later backups may have
/// appended more to the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub(crate) topic: TopicId,
    pub(crate) partition: u32,
    pub(crate) offsets: Range<u64>,
    /// Time of the backup that created the file. It distinguishes files with the same offsets.
    pub(crate) created_ms: u64,
    pub(crate) bytes: u64,
    pub(crate) crc32c: u32,
    /// [`Chain`](crate::signature::Chain) of the batches. `None` if no signed backup has written all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sha256: Option<String>,
}

impl SavedFile {
    /// Name of the file. It is built from numbers only, so that no manifest can refer to a file outside its directory.
    pub(crate) fn name(&self) -> String {
        format!(
            "{}-{}-{}-{}.batches",
            self.topic.0, self.partition, self.offsets.start, self.created_ms
        )
    }

    /// First line of the file. It repeats the file's name, so that a swapped file is detected.
    pub(crate) fn header(&self) -> Vec<u8> {
        format!("{}\n", self.name()).into_bytes()
    }
}

/// Consecutive batches of one partition, which are saved or restored in one step.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) topic: TopicId,
    pub(crate) partition: u32,
    pub(crate) batches: Vec<Batch>,
}

pub(crate) const fn count(offsets: &Range<u64>) -> u64 {
    offsets.end.saturating_sub(offsets.start)
}
