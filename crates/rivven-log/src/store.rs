//! [`LogStore`]: the storage of the replicas on one node.

use std::{io, ops::Range, path::Path};

use rivven_cluster::{
    TopicId,
    disk::{self, Space},
};

use crate::Batch;

/// Number of offsets that the default of [`StoredLog::damage_at`] tries in each direction.
const MAX_PROBES: usize = 1 << 20;

/// Topic id and partition number, which together name a replica. It is a tuple because [`LogStore`] and the cluster's
/// data plane take this tuple.
pub(crate) type Key = (TopicId, u32);

/// Storage of the replicas on one node, each named by its topic and partition.
///
/// All methods of this trait and of [`StoredLog`] may block. An error of the kind
/// [`InvalidData`](io::ErrorKind::InvalidData) means that stored data is damaged. A store must never skip damaged data.
pub trait LogStore: Send + Sync + 'static {
    /// Lists the replicas that have data.
    ///
    /// # Errors
    /// The storage cannot be read.
    fn list(&self) -> io::Result<Vec<(TopicId, u32)>>;

    /// Opens a replica, which is empty if it has no data. All batches of the opened replica must be durable. Batches
    /// that were never synced may be missing at its end.
    ///
    /// The caller drops a replica before it opens or deletes it again.
    ///
    /// # Errors
    /// The replica is damaged or cannot be read. Its data is kept.
    fn open(&self, replica: (TopicId, u32)) -> io::Result<Box<dyn StoredLog>>;

    /// Durably deletes a replica, even a damaged or missing one. Afterwards the replica opens empty at offset 0. A
    /// crash may leave the same states as a crash during [`StoredLog::clear`].
    ///
    /// # Errors
    /// The storage cannot be changed.
    fn delete(&self, replica: (TopicId, u32)) -> io::Result<()>;

    /// Directory of the store, or any directory that is mounted, copied and lost with it. `None` is only for a store
    /// whose records need not outlive the process.
    ///
    /// The node keeps `owner.json` there, to notice a missing or foreign store, and `set-aside/`, for the records that an
    /// unclean election has overruled.
    fn dir(&self) -> Option<&Path>;

    /// Whether the files of an open, non-empty replica were deleted or replaced. New writes to such a replica would be
    /// missing after the next start. By default `false`.
    ///
    /// The node calls this method at each upkeep. It reopens such a replica once another replica is in sync.
    fn has_lost_files(&self, _replica: (TopicId, u32)) -> bool {
        false
    }

    /// Size and free space of the disk. The node shows them in its status, and uses them to give up replicas that no
    /// longer fit. By default, measures the disk of [`Self::dir`].
    fn space(&self) -> Option<Space> {
        disk::space(self.dir()?).ok()
    }

    /// Looks for a limit that the disk does not report, such as a quota. Returns whether the store is close to one, so
    /// that [`Self::space`] reports the space within that limit. By default `false`.
    ///
    /// The node calls this method at each upkeep.
    fn find_hidden_limit(&self) -> bool {
        false
    }

    /// Whether one [`StoredLog::sync`] covers what [`StoredLog::append_shared`] has added to any replica, as with a
    /// write-ahead log. By default `false`.
    ///
    /// If `true`, one thread appends to many replicas, and then syncs them one after the other. Otherwise
    /// each replica has a thread of its own.
    fn shares_syncs(&self) -> bool {
        false
    }

    /// Moves some of the shared appends to their final place. Returns whether the node should call again at once. By
    /// default `false`.
    ///
    /// The node calls this method after a few MiB of shared appends, and at each upkeep. Up to four threads call it at
    /// a time.
    ///
    /// # Errors
    /// The storage cannot be changed. No batch is lost, and the node tries again later.
    fn flush(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Tells the store to refuse appends that would leave less than `bytes` free on its disk. By default ignored.
    ///
    /// The node calls this method at each upkeep, because the Raft log needs more free space as the keys grow.
    fn keep_free(&self, _bytes: u64) {}

    /// Limits the memory of the shared appends that wait for [`Self::flush`]. By default ignored. Does not block, and may
    /// be called at any time.
    fn limit_memory(&self, _bytes: usize) {}
}

/// Batches of one replica, with consecutive offsets, and one small checkpoint.
///
/// After an error of a method that writes, the caller opens the replica again, unless the method says otherwise.
pub trait StoredLog: Send + Sync {
    /// Offset of the first record, and the offset after the last one.
    fn offsets(&self) -> Range<u64>;

    /// Approximate size of the replica in bytes.
    fn size(&self) -> u64;

    /// Appends batches, the first of which begins at the end of [`Self::offsets`]. The batches can be read at once, but
    /// need not be durable before [`Self::sync`].
    ///
    /// # Errors
    /// After [`StorageFull`](io::ErrorKind::StorageFull) none of the batches is stored, and the replica stays usable.
    fn append(&mut self, batches: &[Batch]) -> io::Result<()>;

    /// Like [`Self::append`], for a replica that is synced together with other replicas. See
    /// [`LogStore::shares_syncs`].
    ///
    /// # Errors
    /// As [`Self::append`].
    fn append_shared(&mut self, batches: &[Batch]) -> io::Result<()> {
        self.append(batches)
    }

    /// Makes all batches durable.
    ///
    /// # Errors
    /// The batches may be lost.
    fn sync(&self) -> io::Result<()>;

    /// Reads the batch that contains `offset`, and further batches up to a total of `max_bytes`.
    ///
    /// A store may return fewer batches than fit. It returns none only if `offset` is outside [`Self::offsets`].
    ///
    /// # Errors
    /// The first batch is damaged or cannot be read.
    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>>;

    /// Offsets of the consecutive damaged batches around `offset`. The range is empty if `offset` can be read. By
    /// default, tries to read one offset after the other.
    ///
    /// # Errors
    /// The storage cannot be read, for another reason than damage.
    fn damage_at(&self, offset: u64) -> io::Result<Range<u64>> {
        let is_damaged =
            |at: &u64| (self.read(*at, 0)).is_err_and(|error| error.kind() == io::ErrorKind::InvalidData);
        let Range { start, end } = self.offsets();
        let Some(last) = (offset..end).take(MAX_PROBES).take_while(is_damaged).last() else {
            return Ok(offset..offset);
        };
        let first = (start..offset)
            .rev()
            .take(MAX_PROBES)
            .take_while(is_damaged)
            .last();
        Ok(first.unwrap_or(offset)..last + 1)
    }

    /// Durably replaces damaged batches by the intact copies in `batches`.
    ///
    /// The copies lie within a range that [`Self::damage_at`] has returned, and touch its start or its end. A crash
    /// leaves each batch either intact or damaged.
    ///
    /// # Errors
    /// By default [`Unsupported`](io::ErrorKind::Unsupported): a damaged replica is then deleted and copied whole, if
    /// its leader can read all records. After that error and [`StorageFull`](io::ErrorKind::StorageFull), the replica
    /// stays usable.
    fn patch(&mut self, batches: &[Batch]) -> io::Result<()> {
        let _ = batches;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Durably removes the batches from `offset` on. `offset` is always the start of a batch. After a crash, the first
    /// few of these batches may remain.
    ///
    /// # Errors
    /// The storage cannot be changed.
    fn truncate(&mut self, offset: u64) -> io::Result<()>;

    /// Durably removes all batches and the checkpoint, and continues at `offset`.
    ///
    /// A crash leaves one of two states:
    /// - no batches and no checkpoint, at any offset;
    /// - the checkpoint, and zero or more consecutive batches from the former start on.
    ///
    /// # Errors
    /// The storage cannot be changed.
    fn clear(&mut self, offset: u64) -> io::Result<()>;

    /// Removes the oldest batches, at most as many as `retention` allows. The end of [`Self::offsets`] does not change.
    /// Removed batches may reappear after a crash.
    ///
    /// # Errors
    /// The storage cannot be changed. Must work on a full disk.
    fn trim(&mut self, retention: Retention) -> io::Result<()>;

    /// Bytes of the last [`Self::save_checkpoint`]; empty if there was none.
    ///
    /// # Errors
    /// The checkpoint is damaged or cannot be read.
    fn checkpoint(&self) -> io::Result<Vec<u8>>;

    /// Replaces the checkpoint atomically and durably. It has at most 4 MiB, and usually less than 1 KiB.
    ///
    /// # Errors
    /// After [`StorageFull`](io::ErrorKind::StorageFull) the former checkpoint stays, and the replica is usable.
    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()>;
}

/// Limits for [`StoredLog::trim`]. A batch may be removed if it ends at or below `up_to`, and is beyond the size limit
/// or the age limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// Offset of the first record that must stay in any case.
    pub up_to: u64,
    /// Size limit. A batch may be removed if the replica keeps at least this many bytes without it. [`u64::MAX`] for no
    /// limit.
    pub keep_bytes: u64,
    /// Age limit. A batch may be removed if its [time](Batch::time_ms) is below this value. 0 for no limit.
    pub keep_from_ms: u64,
    /// Whether the store is nearly full, so that even a few bytes are worth the work to free them.
    pub is_urgent: bool,
    /// Whether the store should erase every removable batch from its files, regardless of the cost. Set only after a
    /// deletion of records, which is rare.
    pub is_thorough: bool,
}
