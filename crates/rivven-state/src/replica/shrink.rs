//! [`ShrinkCheck`]: finds a state in memory that has become much smaller than its image.
//!
//! An image is otherwise replaced when the commands since are as large as it, but one small command can delete everything.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::data::Replica;

/// Shortest time from a command to the check.
const DELAY: Duration = Duration::from_secs(30);

/// The delay is at least this many times the duration of the last check, because commands wait for a check.
const REST_FACTOR: u32 = 500;

/// Smallest image that is replaced for its size, in bytes.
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

    /// Returns whether a new image would have at most half the size of the stored one.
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
        // The next image or comparison reports a state that cannot be encoded.
        self.shrunk_bytes = measured.await.and_then(Result::ok).flatten();
        self.took = began.elapsed();
        self.due_at = None;
        self.shrunk_bytes.is_some()
    }

    pub(super) const fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Size of the state, if the last check has found it shrunk. Its image may fit where the last one would not.
    pub(super) const fn shrunk_bytes(&self) -> Option<u64> {
        self.shrunk_bytes
    }
}
