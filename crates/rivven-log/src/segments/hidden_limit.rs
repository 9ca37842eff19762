//! [`HiddenLimit`]: a limit on the store's space that its file system does not report, such as a quota.
//!
//! The store finds such a limit by a *probe*: it allocates space ahead of its writes, and frees it again. If the probe
//! gets all that it has asked for, the store trusts the reported free space until it has written half of that amount.
//! Otherwise the amount that the probe has got is the free space. The store then acts as on a volume that has only this
//! space and the store's own files.

use std::{
    fs,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rivven_cluster::disk::{self, Space};
use rivven_types::internal::lock;

/// Largest probe. A limit is therefore found while at least half of this amount is left.
const MAX_PROBE_BYTES: u64 = 512 << 20;

/// Smallest probe, and the least that is written between two probes unless a write fails.
const MIN_PROBE_BYTES: u64 = 1 << 20;

/// Depth of the directories that count towards the size of the store.
const MAX_DEPTH: u32 = 3;

/// Most bytes that appends leave free under a hidden limit, on a volume that seems to have `size`. A larger reserve could
/// be used up before a probe finds the limit.
pub(crate) fn max_reserve(size: u64) -> u64 {
    (MAX_PROBE_BYTES / 2).min(size / 2)
}

#[derive(Debug, Default)]
pub(super) struct HiddenLimit {
    /// Space at the last probe, if that has met a limit.
    found: Mutex<Option<Space>>,
    /// Bytes written since the last probe.
    written: AtomicU64,
    /// Value of `written` at which the next probe is due.
    due_at: AtomicU64,
    /// Held during a probe. Two probes at once would each miss the space of the other.
    probing: Mutex<()>,
}

impl HiddenLimit {
    pub(super) fn count_written(&self, bytes: u64) {
        self.written.fetch_add(bytes, Relaxed);
    }

    /// Makes the next call of [`Self::space`] probe.
    pub(super) fn expire(&self) {
        self.due_at.store(0, Relaxed);
    }

    pub(super) fn is_found(&self) -> bool {
        lock(&self.found).is_some()
    }

    /// Space of the store in `dir`, within the limit. `reserve` is the part of the `reported` space that appends leave.
    pub(super) fn space(&self, dir: &Path, reported: Space, reserve: u64) -> Space {
        if self.written.load(Relaxed) >= self.due_at.load(Relaxed)
            && let Ok(_alone) = self.probing.try_lock()
        {
            // Other writers must not notice that the probe takes space.
            let bytes = MAX_PROBE_BYTES.min(reported.free.saturating_sub(reserve) / 4);
            self.probe(dir, bytes);
        }
        let Some(Space { free, size }) = *lock(&self.found) else {
            return reported;
        };
        let free = free.saturating_sub(self.written.load(Relaxed)).min(reported.free);
        Space { free, size }
    }

    fn probe(&self, dir: &Path, bytes: u64) {
        let written_before = self.written.load(Relaxed);
        let granted = (bytes >= MIN_PROBE_BYTES).then(|| disk::allocatable(dir, bytes).ok());
        let left = granted.flatten().filter(|granted| *granted < bytes);
        let found = left.map(|free| Space {
            free,
            size: free + file_bytes(dir, MAX_DEPTH),
        });
        // Close to a limit, the writes of others matter more, so the probes are more frequent.
        let interval = left.map_or(bytes / 2, |free| free / 4);
        *lock(&self.found) = found;
        self.written.fetch_sub(written_before, Relaxed);
        self.due_at.store(interval.max(MIN_PROBE_BYTES), Relaxed);
    }
}

/// Size of the files in `dir`, and in `depth` levels of directories below it. Skips what cannot be read.
fn file_bytes(dir: &Path, depth: u32) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() && depth > 0 => file_bytes(&entry.path(), depth - 1),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}
