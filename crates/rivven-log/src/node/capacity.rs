//! [`Capacity`]: how many bytes a store holds, and how many more it may take. No I/O happens here.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use rivven_cluster::disk::Space;

use crate::{Batch, segments::reserved};

/// Upper bound of a safety margin. It equals the bytes of appends that a node can have in flight.
const MAX_MARGIN_BYTES: u64 = 64 << 20;

/// A disk with this much free space never counts as low. A small disk counts as low when less than a tenth of it is
/// free.
const AMPLE_BYTES: u64 = 1 << 30;

/// Figures of a store at one time, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// Size of all replicas.
    pub(super) used: u64,
    /// Size from which appends are refused; [`u64::MAX`] if there is none.
    pub(super) limit: u64,
    /// Size and free space of the disk, or `None` if the store does not report them.
    pub(super) space: Option<Space>,
    /// Disk space that appends must leave free.
    pub(super) reserve: u64,
}

impl Capacity {
    /// `max_bytes` is the configured limit. `raft_bytes` is the reserve of a Raft log on the same volume, or 0.
    pub(super) fn new(used: u64, max_bytes: Option<u64>, space: Option<Space>, raft_bytes: u64) -> Self {
        let share = space.map(default_limit);
        // The margin above the Raft log's reserve leaves room for checkpoints, and for the copies of a segment split.
        let reserve = |space: Space| reserved(space.size).max(raft_bytes + margin(space.size));
        Self {
            used,
            limit: max_bytes.or(share).unwrap_or(u64::MAX),
            space,
            reserve: space.map_or(0, reserve),
        }
    }

    /// Bytes that can still be appended.
    pub(super) fn room(&self) -> u64 {
        self.bytes().saturating_sub(self.used)
    }

    /// Total size that the replicas may reach: the limit, or the volume's space above the reserve if that is less.
    pub(super) fn bytes(&self) -> u64 {
        self.leaving(self.reserve)
    }

    /// Like [`Self::bytes`], but also leaves enough free space that the disk does not count as low.
    pub(super) fn comfortable_bytes(&self) -> u64 {
        self.leaving(self.reserve.max(self.low_bytes()))
    }

    /// Whether the store has less than a tenth of its capacity left, or its disk is low.
    pub(super) fn is_nearly_full(&self) -> bool {
        let is_low = self.space.is_some_and(|space| space.free < self.low_bytes());
        is_low || self.room() <= self.bytes() / 10 || self.would_refuse()
    }

    /// Whether the largest append would be refused.
    pub(super) fn would_refuse(&self) -> bool {
        self.lacks(Batch::MAX_BYTES as u64)
    }

    /// Whether the store has too little room to take a replica back.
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

/// Running size of a store between two upkeeps, and its limit.
#[derive(Debug)]
pub(super) struct Usage {
    used: AtomicU64,
    limit: AtomicU64,
    /// Held while `used` changes together with the sizes of the replicas. Otherwise a measurement could miss a write,
    /// or count it twice. Locked before the state of a replica.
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

    /// Replaces the count with the result of `measure`, which sums the sizes of the replicas and does no I/O.
    pub(super) fn recount(&self, measure: impl FnOnce() -> Capacity) -> Capacity {
        let _counting = self.counting.lock().unwrap_or_else(PoisonError::into_inner);
        let capacity = measure();
        self.used.store(capacity.used, Relaxed);
        self.limit.store(capacity.limit, Relaxed);
        capacity
    }

    /// Counts a write of `bytes`, synced or not. `grow_replica` adds it to the size that [`Self::recount`] reads.
    pub(super) fn add(&self, bytes: u64, grow_replica: impl FnOnce()) {
        let _counting = self.counting.lock().unwrap_or_else(PoisonError::into_inner);
        grow_replica();
        self.used.fetch_add(bytes, Relaxed);
    }

    /// Recomputes a default limit from the volume's `space` once the limit is reached. The volume may have grown since
    /// the last count.
    pub(super) fn follow_volume(&self, space: impl FnOnce() -> Option<Space>) {
        if let Some(space) = self.refuses_appends().then(space).flatten() {
            self.limit.store(default_limit(space), Relaxed);
        }
    }

    pub(super) fn refuses_appends(&self) -> bool {
        self.used.load(Relaxed) >= self.limit.load(Relaxed)
    }

    /// Whether this node refuses replicated batches. Followers accept a margin above the limit, so that they stay in
    /// sync with leaders that reach the same limit.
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
