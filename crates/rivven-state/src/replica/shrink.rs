//! [`ShrinkCheck`]: detects that a state in memory has become much smaller than its *image*, which is its copy on disk.
//!
//! Normally the image is rewritten once the commands since the last rewrite are together as large as the image. But one
//! small command can delete all data. Without this check, the large image would then stay on disk.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::data::Replica;

/// Minimum delay between a command and the check whether the state has shrunk.
const DELAY: Duration = Duration::from_secs(30);

/// The delay before a size check is at least this factor times the duration of the previous check. Checks must be rare,
/// because no command is applied while a check runs.
const REST_FACTOR: u32 = 500;

/// An image file below this size in bytes is not rewritten merely because the state has shrunk.
const MIN_IMAGE_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct ShrinkCheck {
    due_at: Option<Instant>,
    took: Duration,
    shrunk_bytes: Option<u64>,
}

impl ShrinkCheck {
    /// Forgets the last result, and schedules a check unless one is scheduled.
    pub(super) fn schedule(&mut self) {
        self.shrunk_bytes = None;
        let delay = DELAY.max(self.took * REST_FACTOR);
        self.due_at.get_or_insert_with(|| Instant::now() + delay);
    }

    /// Measures the state. Returns whether it has shrunk to at most half the size of its file on disk.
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

    /// Size of the state in bytes, if the last check found that the state has shrunk. A nearly full disk may have room
    /// for a file of this size, even if it has no room for a file of the previous size.
    pub(super) const fn shrunk_bytes(&self) -> Option<u64> {
        self.shrunk_bytes
    }
}
