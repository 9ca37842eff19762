//! [`Capacity`]: how many bytes a store holds, and how many more it may take. No I/O happens here.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use rivven_cluster::disk::Space;

use crate::{
    Batch,
    segments::{max_reserve, reserved},
};

/// Upper limit of two safety margins:
///
/// - the bytes by which a follower may exceed the store's size limit;
/// - the disk space that is kept free in addition to the space reserved for the Raft log.
///
/// The value equals the limit on a node's uncommitted appends, `MAX_UNCOMMITTED_BYTES`.
const MAX_MARGIN_BYTES: u64 = 64 << 20;

/// A disk counts as low on space if its free space is below both this value and a tenth of the disk's size.
const AMPLE_BYTES: u64 = 1 << 30;

/// Size, limit and free space of a store at one moment, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// Size of all replicas.
    pub(super) used: u64,
    /// Appends are refused once the store has reached this size. [`u64::MAX`] means no limit.
    pub(super) limit: u64,
    /// Size and free space of the disk, or `None` if the store does not report them.
    pub(super) space: Option<Space>,
    /// Disk space that appends must leave free.
    pub(super) reserve: u64,
    /// Why `space` is less than the disk reports, if it is.
    pub(super) hidden_limit: Option<HiddenLimit>,
}

/// Limit that the free bytes of a disk do not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HiddenLimit {
    /// The disk refuses space that it reports as free. A quota is the usual cause.
    Quota,
    /// The disk can take no further files.
    Inodes,
}

impl Capacity {
    /// `max_bytes` is the configured size limit of the store. `raft_bytes` is the space reserved for a Raft log on the
    /// same volume, or 0 if there is no such log.
    pub(super) fn new(used: u64, max_bytes: Option<u64>, space: Option<Space>, raft_bytes: u64) -> Self {
        let share = space.map(default_limit);
        // Appends must leave free at least the Raft log's space plus a margin. The margin is for writing checkpoints,
        // and for copying records when a segment is split.
        let reserve = |space: Space| reserved(space.size).max(raft_bytes + margin(space.size));
        Self {
            used,
            limit: max_bytes.or(share).unwrap_or(u64::MAX),
            space,
            reserve: space.map_or(0, reserve),
            hidden_limit: None,
        }
    }

    /// Capacity of the same store, if its `space` is what a hidden limit leaves.
    pub(super) fn within(self, hidden_limit: HiddenLimit, max_bytes: Option<u64>) -> Self {
        Self {
            // The default limit is a share of the whole volume, so the hidden limit comes first.
            limit: max_bytes.unwrap_or(u64::MAX),
            reserve: self
                .reserve
                .min(max_reserve(self.space.map_or(0, |space| space.size))),
            hidden_limit: Some(hidden_limit),
            ..self
        }
    }

    /// Bytes that can still be appended.
    pub(super) fn room(&self) -> u64 {
        self.bytes().saturating_sub(self.used)
    }

    /// Total size that the replicas may reach. It is the lower of `limit` and the size at which only `reserve` would
    /// remain free on the volume.
    pub(super) fn bytes(&self) -> u64 {
        self.leaving(self.reserve)
    }

    /// Total size that the replicas may reach before the disk counts as low on space. Never exceeds [`Self::bytes`].
    pub(super) fn comfortable_bytes(&self) -> u64 {
        self.leaving(self.reserve.max(self.low_bytes()))
    }

    /// Whether the store has less than a tenth of its capacity left, or its disk is low on space.
    pub(super) fn is_nearly_full(&self) -> bool {
        let is_low = self.space.is_some_and(|space| space.free < self.low_bytes());
        is_low || self.room() <= self.bytes() / 10 || self.would_refuse()
    }

    /// Whether an append of the maximum batch size would be refused.
    pub(super) fn would_refuse(&self) -> bool {
        self.lacks(Batch::MAX_BYTES as u64)
    }

    /// Whether the store has reached its size limit, or the disk's free space is below `reserve` plus a margin. While
    /// this is so, the node postpones the repair of replicas that it has marked as failed for lack of space.
    pub(super) fn is_full(&self) -> bool {
        self.lacks(self.space.map_or(0, |space| reserved(space.size) / 4))
    }

    fn lacks(&self, free_bytes: u64) -> bool {
        self.used >= self.limit
            || self
                .space
                .is_some_and(|space| space.free < self.reserve + free_bytes)
    }

    fn leaving(&self, free_bytes: u64) -> u64 {
        let on_volume = |space: Space| (self.used + space.free).saturating_sub(free_bytes);
        self.limit.min(self.space.map_or(u64::MAX, on_volume))
    }

    fn low_bytes(&self) -> u64 {
        self.space.map_or(0, |space| AMPLE_BYTES.min(space.size / 10))
    }
}

/// Current size of a store, and its limit. Each write updates the size, and each periodic upkeep measures it again.
#[derive(Debug)]
pub(super) struct Usage {
    used: AtomicU64,
    limit: AtomicU64,
    /// Held while `used` and the sizes of the replicas are updated together. Without this lock, a measurement could
    /// miss a write or count it twice. Take this lock before the lock of a replica's state.
    counting: Mutex<()>,
}

impl Usage {
    pub(super) const fn unlimited() -> Self {
        Self {
            used: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            counting: Mutex::new(()),
        }
    }

    /// Sets the store's size and size limit to the values that `measure` returns. `measure` must compute the size as
    /// the sum of the replicas' sizes. It must do no I/O, because it runs under a lock that every write needs.
    pub(super) fn recount(&self, measure: impl FnOnce() -> Capacity) -> Capacity {
        let _counting = self.counting.lock().unwrap_or_else(PoisonError::into_inner);
        let capacity = measure();
        self.used.store(capacity.used, Relaxed);
        self.limit.store(capacity.limit, Relaxed);
        capacity
    }

    /// Counts a write of `bytes` towards the store's size. The write need not be synced yet.
    ///
    /// The caller must count the write towards the replica's size too, in the callback `grow_replica`. Otherwise the
    /// next [`Self::recount`] would miss the write, because it computes the store's size from the replicas' sizes.
    pub(super) fn add(&self, bytes: u64, grow_replica: impl FnOnce()) {
        let _counting = self.counting.lock().unwrap_or_else(PoisonError::into_inner);
        grow_replica();
        self.used.fetch_add(bytes, Relaxed);
    }

    /// The default size limit is a share of the volume, and the volume may have grown since it was last measured. So if
    /// the store has reached its limit, this recomputes the limit from the volume's current `space`.
    pub(super) fn follow_volume(&self, space: impl FnOnce() -> Option<Space>) {
        if let Some(space) = self.refuses_appends().then(space).flatten() {
            self.limit.store(default_limit(space), Relaxed);
        }
    }

    pub(super) fn refuses_appends(&self) -> bool {
        self.used.load(Relaxed) >= self.limit.load(Relaxed)
    }

    /// Whether this node is too full to accept replicated batches from leaders. A follower may exceed its size limit by
    /// a small margin. It thus stays in sync while a leader with the same limit fills up.
    pub(super) fn refuses_pieces(&self) -> bool {
        let limit = self.limit.load(Relaxed);
        self.used.load(Relaxed) >= limit.saturating_add(margin(limit))
    }
}

const fn default_limit(space: Space) -> u64 {
    space.size / 10 * 9
}

fn margin(bytes: u64) -> u64 {
    MAX_MARGIN_BYTES.min(bytes / 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn empty_store(size: u64, free: u64) -> Capacity {
        Capacity::new(0, None, Some(Space { free, size }), 0)
    }

    #[test]
    fn a_store_counts_as_full_before_its_appends_reach_the_reserve() {
        for (size, needed) in [(1 << 40, 80 * MIB), (64 * MIB, 20 * MIB)] {
            assert!(!empty_store(size, needed).is_full());
            let full = empty_store(size, needed - 1);
            assert!(full.is_full() && !full.would_refuse());
        }
    }

    #[test]
    fn a_disk_is_low_on_space_below_both_a_gibibyte_and_a_tenth_of_its_size() {
        for (size, low) in [(1 << 40, 1_024 * MIB), (5_000 * MIB, 500 * MIB)] {
            assert!(empty_store(size, low - 1).is_nearly_full());
            assert!(!empty_store(size, low).is_nearly_full());
            assert_eq!(empty_store(size, low + MIB).comfortable_bytes(), MIB);
        }
    }

    #[test]
    fn the_default_limit_grows_with_the_volume_before_the_next_count() {
        let volume = |size| Some(Space { free: size, size });
        let usage = Usage::unlimited();
        usage.recount(|| Capacity::new(90, None, volume(100), 0));
        let refusals = [100, 200].map(|size| {
            usage.follow_volume(|| volume(size));
            usage.refuses_appends()
        });
        assert_eq!(refusals, [true, false]);
    }
}
