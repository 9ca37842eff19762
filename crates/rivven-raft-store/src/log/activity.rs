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
pub struct LogActivity(Arc<Mutex<State>>);

/// Time for which a slow write outweighs faster ones, such as those that need no sync.
const RECENT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    writer: Writer,
    /// End and duration of the slowest recent write.
    slowest: Option<(Instant, Duration)>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Writer {
    #[default]
    Unused,
    Writing {
        since: Instant,
        /// End of the last call to the disk, or the start of the write.
        answered: Instant,
    },
    Idle {
        since: Instant,
    },
}

impl LogActivity {
    /// Age of the write that the disk has not finished; `None` if there is none.
    #[must_use]
    pub fn writing_for(&self) -> Option<Duration> {
        match self.state().writer {
            Writer::Writing { since, .. } => Some(since.elapsed()),
            Writer::Unused | Writer::Idle { .. } => None,
        }
    }

    /// Time for which the disk has answered no call of the write in progress; `None` if there is none. A write may need
    /// many calls, so only this tells a disk that hangs from one that is slow.
    #[must_use]
    pub fn unanswered_for(&self) -> Option<Duration> {
        match self.state().writer {
            Writer::Writing { answered, .. } => Some(answered.elapsed()),
            Writer::Unused | Writer::Idle { .. } => None,
        }
    }

    /// Time since the end of the last write; zero during a write, and `None` before the first one.
    #[must_use]
    pub fn idle_for(&self) -> Option<Duration> {
        match self.state().writer {
            Writer::Unused => None,
            Writer::Writing { .. } => Some(Duration::ZERO),
            Writer::Idle { since } => Some(since.elapsed()),
        }
    }

    /// Duration of the last write, or of a slower one just before it; `None` before the end of the first.
    #[must_use]
    pub fn latency(&self) -> Option<Duration> {
        self.state().slowest.map(|(_, took)| took)
    }

    /// Records a write until the guard is dropped. `None` within another write, which includes this one.
    pub(super) fn write(&self) -> Option<Write> {
        let mut state = self.state();
        let since = Instant::now();
        if matches!(state.writer, Writer::Writing { .. }) {
            return None;
        }
        let answered = since;
        state.writer = Writer::Writing { since, answered };
        Some(Write(self.clone(), since))
    }

    /// Records that the disk has answered a write or sync with `result`. Reads do not count: a cache may answer them.
    pub(super) fn answered<T>(&self, result: T) -> T {
        if let Writer::Writing { answered, .. } = &mut self.state().writer {
            *answered = Instant::now();
        }
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each field is replaced as a whole.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Write in progress, and its start.
pub(super) struct Write(LogActivity, Instant);

impl Drop for Write {
    fn drop(&mut self) {
        let mut state = self.0.state();
        let now = Instant::now();
        let took = now - self.1;
        state.writer = Writer::Idle { since: now };
        if state
            .slowest
            .is_none_or(|(ended, slowest)| took >= slowest || now > ended + RECENT)
        {
            state.slowest = Some((now, took));
        }
    }
}
