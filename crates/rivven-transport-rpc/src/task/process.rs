//! [`Process`]: a simulated process. It can be suspended, has its own wall clock, and runs blocking work.

use std::{
    cell::{Cell, OnceCell},
    future::poll_fn,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, Mutex, mpsc},
    task::{Poll, Waker},
    thread,
};

use rivven_types::internal::lock;

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    /// Clock offset of the simulated process that is currently running on this thread.
    static CLOCK_OFFSET_MS: Cell<i64> = const { Cell::new(0) };
    /// Worker thread that runs the blocking work of the current thread. The worker ends when the current thread ends.
    static WORKER: OnceCell<io::Result<mpsc::Sender<Job>>> = const { OnceCell::new() };
}

/// State that the tasks of a simulated process share.
#[derive(Clone, Debug, Default)]
pub(super) struct Process(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    suspended: bool,
    /// Tasks that were woken while the process was suspended, in the order of their wake-ups.
    waiting: Vec<Waker>,
    clock_offset_ms: i64,
}

impl Process {
    pub(super) fn pause(&self) {
        lock(&self.0).suspended = true;
    }

    pub(super) fn resume(&self) {
        let waiting = {
            let mut state = lock(&self.0);
            state.suspended = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(super) fn set_clock_offset_ms(&self, offset: i64) {
        lock(&self.0).clock_offset_ms = offset;
    }

    /// Runs `task` as part of this simulated process. The task sees the process's own wall clock, and is not polled
    /// while the process is suspended.
    pub(super) async fn run<F: Future>(self, task: F) -> F::Output {
        let mut task = pin!(task);
        poll_fn(|cx| {
            let mut state = lock(&self.0);
            if state.suspended {
                state.waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
            let _clock = ClockScope::enter(state.clock_offset_ms);
            drop(state);
            task.as_mut().poll(cx)
        })
        .await
    }

    /// Runs `work` on another thread, and blocks until it is done. Another thread is needed because some blocking calls
    /// panic on a thread that runs async tasks.
    pub(super) fn block_on<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> thread::Result<T> {
        let offset = lock(&self.0).clock_offset_ms;
        let (done, result) = mpsc::sync_channel(1);
        submit(Box::new(move || {
            let _clock = ClockScope::enter(offset);
            drop(done.send(catch_unwind(AssertUnwindSafe(work))));
        }));
        // If no worker thread is available, report a panic. Tokio also panics when it has no thread for blocking work.
        (result.recv()).unwrap_or_else(|_| Err(Box::new("no thread for blocking work")))
    }
}

pub(super) fn clock_offset_ms() -> i64 {
    CLOCK_OFFSET_MS.get()
}

/// Passes `job` to the worker thread. Drops the job if that thread could not be started.
fn submit(job: Job) {
    let start = || {
        let (jobs, queue) = mpsc::channel::<Job>();
        let builder = thread::Builder::new().name("simulated-blocking".into());
        builder.spawn(|| queue.into_iter().for_each(|job| job()))?;
        Ok(jobs)
    };
    WORKER.with(|worker| drop(worker.get_or_init(start).as_ref().map(|jobs| jobs.send(job))));
}

/// Restores the former clock offset of this thread when it is dropped.
struct ClockScope(i64);

impl ClockScope {
    fn enter(offset_ms: i64) -> Self {
        Self(CLOCK_OFFSET_MS.replace(offset_ms))
    }
}

impl Drop for ClockScope {
    fn drop(&mut self) {
        CLOCK_OFFSET_MS.set(self.0);
    }
}
