//! [`LogActivity`]: tells whether the writer of a log waits for the disk, without needing the disk.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// Writes of a log in progress. Clones observe the same log. From
/// [`LogMonitor::activity`](crate::LogMonitor::activity).
///
/// The default observes a log that is never written.
#[derive(Clone, Debug, Default)]
pub struct LogActivity(Arc<Mutex<Writer>>);

#[derive(Clone, Copy, Debug, Default)]
enum Writer {
    #[default]
    Unused,
    Writing {
        since: Instant,
    },
    Idle {
        since: Instant,
    },
}

impl LogActivity {
    /// Age of the write that the disk has not finished; `None` if there is none.
    #[must_use]
    pub fn writing_for(&self) -> Option<Duration> {
        match *self.writer() {
            Writer::Writing { since } => Some(since.elapsed()),
            Writer::Unused | Writer::Idle { .. } => None,
        }
    }

    /// Time since the end of the last write; zero during a write, and `None` before the first one.
    #[must_use]
    pub fn idle_for(&self) -> Option<Duration> {
        match *self.writer() {
            Writer::Unused => None,
            Writer::Writing { .. } => Some(Duration::ZERO),
            Writer::Idle { since } => Some(since.elapsed()),
        }
    }

    /// Records a write until the guard is dropped. `None` within another write, which includes this one.
    pub(super) fn write(&self) -> Option<Write> {
        let mut writer = self.writer();
        if matches!(*writer, Writer::Writing { .. }) {
            return None;
        }
        *writer = Writer::Writing {
            since: Instant::now(),
        };
        Some(Write(self.clone()))
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        // The value is replaced as a whole.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Write in progress.
pub(super) struct Write(LogActivity);

impl Drop for Write {
    fn drop(&mut self) {
        *self.0.writer() = Writer::Idle {
            since: Instant::now(),
        };
    }
}
