//! [`Supervisor`]: notices the first task of a node that fails although the node cannot work without it.

#[cfg(test)]
mod tests;

use std::{
    any::Any,
    collections::BTreeMap,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Mutex, OnceLock},
};

use futures_util::{
    FutureExt as _,
    future::{AbortHandle, BoxFuture, abortable},
};
use rivven_types::{explain, internal::lock};
use tokio::sync::watch;
use tracing::{Dispatch, dispatcher, subscriber::NoSubscriber};

use super::logger::forward_to_program;

/// A task without which a node cannot work has panicked, failed or ended early. The node stops, and must be started again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct TaskFailure {
    /// Name of the task.
    pub task: &'static str,
    /// Message of the panic, or `None` if the task has returned.
    pub panic: Option<String>,
    /// Error that the task has returned, if any.
    pub error: Option<String>,
}

explain! {
    impl TaskFailure -> &'static str {
        Self { task, panic: Some(text), .. } => NODE_FAILED("the task `{task}` has panicked: {text}"),
        Self { task, error: Some(text), .. } => NODE_FAILED("the task `{task}` has failed: {text}"),
        Self { task, .. } => NODE_FAILED("the task `{task}` has ended"),
    }
}

/// Record of the essential tasks of one node. Clones share it.
///
/// It only records. The owner of the node waits for [`Self::failed`], and then logs the cause and stops the node.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    failure: watch::Sender<Option<TaskFailure>>,
    running: Mutex<Running>,
    logger: OnceLock<Dispatch>,
}

#[derive(Debug, Default)]
struct Running {
    next_number: u64,
    tasks: BTreeMap<u64, (&'static str, AbortHandle)>,
}

impl Supervisor {
    /// First failure, if there was one.
    #[must_use]
    pub fn failure(&self) -> Option<TaskFailure> {
        self.0.failure.borrow().clone()
    }

    /// Waits for the first failure.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn failed(&self) -> TaskFailure {
        let mut failure = self.0.failure.subscribe();
        loop {
            if let Some(failure) = failure.borrow_and_update().clone() {
                return failure;
            }
            // The wait cannot fail, because `self` keeps the sender alive.
            let _ = failure.changed().await;
        }
    }

    /// Keeps a panic of the program's logger away from essential tasks and blocking work, so that it costs only the log line.
    pub fn contain_logger(&self) {
        if !dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            self.0.logger.get_or_init(|| forward_to_program(|_| false));
        }
    }

    /// Runs `work`, the loop of a thread that the node needs. A panic in it is a failure of the task `name`.
    pub fn run_thread(&self, name: &'static str, work: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.with_logger(work))) {
            self.report(name, Some(panic_text(&*panic).to_owned()));
        }
    }

    /// Names of the essential tasks that run.
    #[must_use]
    pub fn running(&self) -> Vec<&'static str> {
        let running = lock(&self.0.running);
        running.tasks.values().map(|(name, _)| *name).collect()
    }

    /// Makes the running tasks of this name panic. For tests.
    pub fn plant_panic(&self, name: &str) {
        let running = lock(&self.0.running);
        let named = running.tasks.values().filter(|(task, _)| *task == name);
        named.for_each(|(_, planted)| planted.abort());
    }

    /// Records that the essential task `task` has returned `error`.
    pub fn report_error(&self, task: &'static str, error: String) {
        self.record(TaskFailure {
            task,
            panic: None,
            error: Some(error),
        });
    }

    pub(super) fn report(&self, task: &'static str, panic: Option<String>) {
        self.record(TaskFailure {
            task,
            panic,
            error: None,
        });
    }

    fn record(&self, failure: TaskFailure) {
        self.0.failure.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert(failure);
            is_first
        });
    }

    /// Wraps `task`, so that its panic is reported before it unwinds further.
    pub(super) fn watch<'a, T: Send + 'a>(
        &self,
        name: &'static str,
        task: BoxFuture<'a, T>,
    ) -> BoxFuture<'a, T> {
        let (mut task, planted) = abortable(task);
        let entry = self.enter(name, planted);
        Box::pin(async move {
            let supervisor = &entry.supervisor;
            let polling = poll_fn(|context| supervisor.with_logger(|| task.poll_unpin(context)));
            let running = polling.map(|ended| ended.unwrap_or_else(|_| resume_unwind(Box::new("planted"))));
            let ended = AssertUnwindSafe(running).catch_unwind().await;
            ended.unwrap_or_else(|panic| {
                supervisor.report(name, Some(panic_text(&*panic).to_owned()));
                resume_unwind(panic)
            })
        })
    }

    pub(super) fn with_logger<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.0.logger.get() {
            None => work(),
            Some(logger) => dispatcher::with_default(logger, work),
        }
    }

    fn enter(&self, name: &'static str, planted: AbortHandle) -> Entry {
        let mut running = lock(&self.0.running);
        let number = running.next_number;
        running.next_number += 1;
        running.tasks.insert(number, (name, planted));
        Entry {
            supervisor: self.clone(),
            number,
        }
    }
}

/// Lists a task as running, until this is dropped.
struct Entry {
    supervisor: Supervisor,
    number: u64,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let removed = lock(&self.supervisor.0.running).tasks.remove(&self.number);
        // The handle holds a waker, whose destructor must not run under the lock.
        drop(removed);
    }
}

/// Message of a panic.
#[must_use]
pub fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no message")
}
