//! [`ShrinkCheck`]: detects that an in-memory state has become much smaller than its file on disk, so that the node can
//! rewrite the file and free disk space.
//!
//! Normally the node rewrites the file only after it has applied about as many bytes of commands as the file holds, or
//! `MAX_UNSYNCED_BYTES` if that is less. But one small command can delete all data. Without this check, the large file
//! would then stay on disk.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::data::Replica;

/// Minimum delay between a command and the check whether the state has shrunk.
const DELAY: Duration = Duration::from_secs(30);

/// Keeps size checks rare, because no command is applied while a check runs. If a check took the time `t`, the next
/// check is delayed by at least `REST_FACTOR * t`.
const REST_FACTOR: u32 = 500;

/// If the state's file on disk has fewer bytes than this, the node does not check whether the state has shrunk.
const MIN_IMAGE_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct ShrinkCheck {
    due_at: Option<Instant>,
    took: Duration,
    shrunk_bytes: Option<u64>,
}

impl ShrinkCheck {
    /// Schedules a check of whether the state has shrunk, unless one is already scheduled. Discards the result of the
    /// last check.
    pub(super) fn schedule(&mut self) {
        self.shrunk_bytes = None;
        let delay = DELAY.max(self.took * REST_FACTOR);
        self.due_at.get_or_insert_with(|| Instant::now() + delay);
    }

    /// Measures the serialized size of the state in memory. Returns `true` if that size is at most half the size of the
    /// state's file on disk.
    pub(super) async fn run(&mut self, replica: &Arc<Replica>) -> bool {
        let began = Instant::now();
        let measured = replica.read(|open| {
            let stored = open.machine.sync_bytes();
            if stored < MIN_IMAGE_BYTES {
                return Ok(None);
            }
            let measure = open.machine.size()?;
            let bytes = measure()?;
            Ok((bytes <= stored / 2).then_some(bytes))
        });
        // Ignore errors here. If the state cannot be encoded, the next image write or comparison reports that failure.
        self.shrunk_bytes = measured.await.and_then(Result::ok).flatten();
        self.took = began.elapsed();
        self.due_at = None;
        self.shrunk_bytes.is_some()
    }

    pub(super) const fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Serialized size of the state in bytes, if the last check found that the state has shrunk to at most half the
    /// size of its file.
    ///
    /// Before the caller rewrites the file, it checks that the disk has room for this many bytes. The size of the old
    /// file would be too high an estimate.
    pub(super) const fn shrunk_bytes(&self) -> Option<u64> {
        self.shrunk_bytes
    }
}
