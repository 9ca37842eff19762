//! Task groups: tasks that end together with their owner.

pub(crate) mod clock;
pub(crate) mod lifecycle;
pub(crate) mod logger;
mod process;
pub(crate) mod supervisor;
pub(crate) mod ticks;
pub(crate) mod when_woken;

use std::{panic::resume_unwind, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{runtime::Handle, task::JoinHandle};
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use self::{lifecycle::Lifecycle, process::Process, supervisor::Supervisor, when_woken::when_woken};

/// Set of tasks with one owner, ended together.
///
/// All tasks are spawned through a group, so none outlives its owner, and a simulation can kill a node by
/// aborting its group. Clones share the group. Dropping a handle aborts nothing; the owner calls
/// [`TaskGroup::abort`].
///
/// | Started with | If it returns | If it panics |
/// |---|---|---|
/// | [`Self::spawn`] | nothing happens | only its handle shows it |
/// | [`Self::spawn_essential`] | nothing happens | the node [fails](Lifecycle::failed) |
/// | [`Self::spawn_loop`] | the node fails | the node fails |
#[derive(Clone, Debug)]
pub struct TaskGroup {
    handle: Handle,
    tracker: TaskTracker,
    ended: CancellationToken,
    /// Trackers of all parent groups, whose [`Self::join`] also waits for the tasks of this group.
    ancestors: Vec<TaskTracker>,
    /// `None` outside a simulation.
    process: Option<Process>,
    supervisor: Supervisor,
}

impl TaskGroup {
    /// Creates an empty group on `handle`'s runtime.
    #[must_use]
    pub fn new(handle: Handle) -> Self {
        Self {
            handle,
            tracker: TaskTracker::new(),
            ended: CancellationToken::new(),
            ancestors: Vec::new(),
            process: None,
            supervisor: Supervisor::default(),
        }
    }

    /// Creates an empty group on the current runtime for a simulated process. The group can be
    /// [suspended](Self::pause). [`Self::blocking`] work completes before the call returns, so results do not
    /// depend on thread scheduling.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn simulated() -> Self {
        let process = Some(Process::default());
        Self {
            process,
            ..Self::current()
        }
    }

    /// Creates an empty group on the current runtime.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn current() -> Self {
        Self::new(Handle::current())
    }

    /// Creates an independent, empty group on the same runtime, for the same node.
    #[must_use]
    pub fn sibling(&self) -> Self {
        Self {
            supervisor: self.supervisor.clone(),
            ..Self::new(self.handle.clone())
        }
    }

    /// Makes this handle, and the groups that are created from it, report failed tasks to `node`.
    #[must_use]
    #[doc(hidden)]
    pub fn supervised_by(mut self, node: &Lifecycle) -> Self {
        self.supervisor = node.supervisor().clone();
        self
    }

    /// Record of the essential tasks of the node that this group belongs to.
    #[must_use]
    #[doc(hidden)]
    pub const fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Creates an empty group that can be aborted separately, and is aborted with this group at the latest.
    /// In a simulation it is suspended together with this group.
    #[must_use]
    pub fn child(&self) -> Self {
        let mut ancestors = self.ancestors.clone();
        ancestors.push(self.tracker.clone());
        Self {
            handle: self.handle.clone(),
            tracker: TaskTracker::new(),
            ended: self.ended.child_token(),
            ancestors,
            process: self.process.clone(),
            supervisor: self.supervisor.clone(),
        }
    }

    /// Runs `task` until it ends or the group is aborted; then the handle resolves to `None`.
    pub fn spawn<F>(&self, task: F) -> JoinHandle<Option<F::Output>>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_boxed(Box::pin(task))
    }

    /// Like [`Self::spawn`], for a task that the node needs until it returns. If it panics, the node
    /// [fails](Lifecycle::failed).
    pub fn spawn_essential<F>(&self, name: &'static str, task: F) -> JoinHandle<Option<F::Output>>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_boxed(self.supervisor.watch(name, Box::pin(task)))
    }

    /// Runs `task` until the group is aborted. If it returns or panics before, the node [fails](Lifecycle::failed).
    pub fn spawn_loop(&self, name: &'static str, task: impl Future + Send + 'static) {
        let task = Box::pin(task.map(drop));
        self.spawn_boxed(self.as_loop(name, task));
    }

    /// Supervises `task` as [`Self::spawn_loop`] does, for loops that share one task of this group.
    pub fn as_loop<'a>(&self, name: &'static str, task: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
        let task = self.supervisor.watch(name, task);
        let supervisor = self.supervisor.clone();
        let ended = self.ended.clone();
        Box::pin(async move {
            task.await;
            // An aborted task is polled once more, and may then find that its inputs are gone.
            if !ended.is_cancelled() {
                supervisor.report(name, None);
            }
        })
    }

    /// Spawns a trait object, so this code is compiled once for each output type instead of once for each
    /// task.
    fn spawn_boxed<T: Send + 'static>(&self, task: BoxFuture<'static, T>) -> JoinHandle<Option<T>> {
        let task = match self.process.clone() {
            None => task,
            Some(process) => Box::pin(process.run(task)),
        };
        let ended = self.ended.clone();
        let counted = self.counted();
        let task = async move {
            let _counted = counted;
            // Declared later, so that the task is dropped before `join` can return.
            let mut task = task;
            if ended.is_cancelled() {
                return None;
            }
            tokio::select! {
                biased;
                output = &mut task => Some(output),
                () = when_woken(ended.cancelled()) => None,
            }
        };
        self.tracker.spawn_on(task, &self.handle)
    }

    /// Runs `work` on a thread where blocking is allowed. It cannot be interrupted; [`Self::join`] waits for
    /// it.
    pub fn blocking<F, T>(&self, work: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // Boxed for the same reason as in `spawn`.
        self.blocking_boxed(Box::new(work))
    }

    fn blocking_boxed<T: Send + 'static>(&self, work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
        let Some(process) = &self.process else {
            let counted = self.counted();
            // A loop that waits for this work would fail with it.
            let supervisor = self.supervisor.clone();
            let work = move || {
                let _counted = counted;
                supervisor.with_logger(work)
            };
            return self.tracker.spawn_blocking_on(work, &self.handle);
        };
        let handle = self.handle.clone();
        let done = process.block_on(move || {
            let _runtime = handle.enter();
            work()
        });
        let done: BoxFuture<'static, T> =
            Box::pin(async move { done.unwrap_or_else(|panic| resume_unwind(panic)) });
        self.tracker.spawn_on(done, &self.handle)
    }

    /// Registers a task with all parent groups for as long as the tokens live.
    fn counted(&self) -> Vec<TaskTrackerToken> {
        self.ancestors.iter().map(TaskTracker::token).collect()
    }

    /// Suspends every task at its next await point until [`Self::resume`], as SIGSTOP does with a process;
    /// time continues. No effect on a group that is not [simulated](Self::simulated).
    pub fn pause(&self) {
        if let Some(process) = &self.process {
            process.pause();
        }
    }

    /// Reverts [`Self::pause`].
    pub fn resume(&self) {
        if let Some(process) = &self.process {
            process.resume();
        }
    }

    /// Lets the wall clock of a [simulated](Self::simulated) process run this many milliseconds ahead, or behind. No
    /// effect on any other group.
    pub fn set_clock_offset_ms(&self, offset: i64) {
        if let Some(process) = &self.process {
            process.set_clock_offset_ms(offset);
        }
    }

    /// [Offset](Self::set_clock_offset_ms) of the simulated process that the caller runs in; otherwise 0.
    #[must_use]
    pub fn clock_offset_ms() -> i64 {
        process::clock_offset_ms()
    }

    /// Aborts every task at its next await point, and every task spawned later immediately.
    pub fn abort(&self) {
        self.ended.cancel();
    }

    /// Whether [`Self::abort`] was called.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Waits at most `grace` for all tasks to end. Returns `false` if some still run.
    pub async fn join(&self, grace: Duration) -> bool {
        self.tracker.close();
        tokio::time::timeout(grace, self.tracker.wait()).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn a_clock_offset_concerns_only_the_work_of_its_process() {
        let wrong = TaskGroup::simulated();
        let right = TaskGroup::simulated();
        wrong.set_clock_offset_ms(-7);
        for (group, expected) in [(wrong.child(), -7), (right, 0)] {
            let task = group.spawn(async { TaskGroup::clock_offset_ms() });
            assert_eq!(task.await.unwrap(), Some(expected));
            assert_eq!(
                group.blocking(TaskGroup::clock_offset_ms).await.unwrap(),
                expected
            );
            assert_eq!(TaskGroup::clock_offset_ms(), 0);
        }
    }

    const GRACE: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_child_group_can_end_alone_or_with_its_parent() {
        let parent = TaskGroup::current();
        let one = parent.child();
        let two = parent.child().child();
        let own = parent.spawn(std::future::pending::<()>());
        let of_one = one.spawn(std::future::pending::<()>());
        let of_two = two.spawn(std::future::pending::<()>());
        one.abort();
        assert!(of_one.await.unwrap().is_none() && one.join(GRACE).await);
        assert!(!own.is_finished() && !of_two.is_finished() && !parent.is_aborted());
        assert!(!parent.join(GRACE).await, "a grandchild still runs");
        parent.abort();
        assert!(two.is_aborted() && parent.join(GRACE).await);
        assert!(own.await.unwrap().is_none() && of_two.await.unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspended_process_runs_nothing_while_time_passes() {
        let group = TaskGroup::simulated();
        let task = group.spawn(async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            tokio::time::Instant::now()
        });
        let begun = tokio::time::Instant::now();
        tokio::task::yield_now().await;
        group.pause();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(!task.is_finished());
        group.resume();
        let woke = task.await.unwrap().unwrap();
        assert_eq!(woke - begun, Duration::from_secs(5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspended_process_can_be_killed() {
        let group = TaskGroup::simulated();
        let task = group.spawn(std::future::pending::<()>());
        group.pause();
        group.abort();
        assert_eq!(task.await.unwrap(), None);
        assert!(group.join(Duration::from_secs(1)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn simulated_blocking_work_runs_during_the_call() {
        let group = TaskGroup::simulated();
        let shared = Arc::new(tokio::sync::Mutex::new(0));
        let held = Arc::clone(&shared);
        let work = group.blocking(move || *held.blocking_lock() = 7);
        assert_eq!(*shared.try_lock().unwrap(), 7);
        work.await.unwrap();
        let panicked = group.blocking(|| panic!("on purpose")).await;
        assert!(panicked.unwrap_err().is_panic());
    }
}
