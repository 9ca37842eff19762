//! [`Lifecycle`]: tells work on a node when to stop, and makes the node wait for that work.

#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use super::supervisor::{Supervisor, TaskFailure};

/// Default of [`Lifecycle::finish_time`].
const FINISH_TIME: Duration = Duration::from_secs(5);

/// Upper limit of [`Lifecycle::finish_time`].
const MAX_FINISH_TIME: Duration = Duration::from_hours(1);

/// Time that work gets to clean up after it was cut.
const CLEAN_UP_TIME: Duration = Duration::from_secs(1);

/// Maximum number of names in a description of unfinished work.
const MAX_NAMES: usize = 16;

/// Lets work on a node take part in the node's drain and shutdown. Cheap to clone; clones share the state.
///
/// A node that is drained or shuts down takes no new work, and waits for the work that is running. Calls of your methods,
/// singletons, effects, workers of groups and shards count as work by themselves. Wrap any other work in [`Self::begin`].
///
/// ```
/// # async fn bill_next_customer() {}
/// # async fn run(lifecycle: rivven_transport::Lifecycle) {
/// // Ends when the node shuts down, and pauses while it is drained.
/// while lifecycle.resumed().await {
///     while let Some(_work) = lifecycle.begin("billing") {
///         bill_next_customer().await;
///     }
/// }
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Lifecycle(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: watch::Sender<State>,
    /// All work with a lower number is cut. Separate from `state`, so that the end of one call wakes no other call.
    cut_below: AtomicU64,
    /// Notified when `cut_below` has risen. Every call that waits listens here, which costs less than a subscription.
    cut: Notify,
    supervisor: Supervisor,
}

struct State {
    intake: Intake,
    /// Whether the node shuts down. The intake then never widens again.
    is_stopping: bool,
    finish_time: Duration,
    next_number: u64,
    /// Name of each piece of running work, by its number.
    running: BTreeMap<u64, Cow<'static, str>>,
    /// Work that a drain does not wait for. It moves to `running` when the node begins to shut down.
    standing: BTreeMap<u64, Cow<'static, str>>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            intake: Intake::Everything,
            is_stopping: false,
            finish_time: FINISH_TIME,
            next_number: 0,
            running: BTreeMap::new(),
            standing: BTreeMap::new(),
        }
    }
}

/// Kinds of new work that a node accepts. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Intake {
    Nothing,
    CallsOfNodes,
    CallsOfClients,
    Everything,
}

impl Lifecycle {
    /// Counts a piece of work as running, until the returned guard is dropped. Returns `None` while the node takes no new
    /// work.
    ///
    /// A drain lists `name` among its blockers while the work runs, and a shutdown names it if the work is cut.
    #[must_use]
    pub fn begin(&self, name: impl Into<Cow<'static, str>>) -> Option<Work> {
        self.admit(Intake::Everything, name.into())
    }

    /// Like [`Self::begin`], for work that lasts as long as the node: only a shutdown waits for it, and a drain does not.
    #[doc(hidden)]
    pub fn begin_standing(&self, name: &'static str) -> Work {
        let mut number = 0;
        self.0.state.send_modify(|state| {
            number = state.next_number;
            state.next_number += 1;
            state.standing.insert(number, name.into());
        });
        Work {
            lifecycle: self.clone(),
            number,
        }
    }

    /// Waits until the node begins to shut down. A drain does not end the wait.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn stopping(&self) {
        self.wait_for(|state| state.is_stopping).await;
    }

    /// Whether the node takes new work: it is not drained, and does not shut down.
    #[must_use]
    pub fn takes_work(&self) -> bool {
        self.accepts(Intake::Everything)
    }

    /// Waits until the node takes no new work. Long work should then come to its end.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn winding_down(&self) {
        self.wait_for(|state| state.intake < Intake::Everything).await;
    }

    /// Waits until the node takes new work, which it may do already. Returns `false` once the node shuts down.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn resumed(&self) -> bool {
        self.wait_for(|state| state.is_stopping || state.intake == Intake::Everything)
            .await;
        !self.0.state.borrow().is_stopping
    }

    /// Time that running work gets to end before a shutdown cuts it. Default: 5 s.
    #[must_use]
    pub fn finish_time(&self) -> Duration {
        self.0.state.borrow().finish_time
    }

    /// Sets [`Self::finish_time`], to at most one hour. Choose more than your longest call, and less than half of the time
    /// after which your process manager kills a stopping node.
    pub fn set_finish_time(&self, time: Duration) {
        self.0
            .state
            .send_modify(|state| state.finish_time = time.min(MAX_FINISH_TIME));
    }

    /// Waits until a task has failed that the node cannot work without. A `Cluster` then fails its liveness checks, and
    /// stops as in a crash. End the program, or start the node again.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn failed(&self) -> TaskFailure {
        self.0.supervisor.failed().await
    }

    /// Record of the essential tasks of the node.
    #[must_use]
    #[doc(hidden)]
    pub fn supervisor(&self) -> &Supervisor {
        &self.0.supervisor
    }

    pub(crate) fn accepts(&self, kind: Intake) -> bool {
        self.0.state.borrow().intake >= kind
    }

    /// Begins work of `kind`, if the node accepts that kind.
    pub(crate) fn admit(&self, kind: Intake, name: Cow<'static, str>) -> Option<Work> {
        let mut number = None;
        self.0.state.send_if_modified(|state| {
            if state.intake >= kind {
                number = Some(state.next_number);
                state.running.insert(state.next_number, name);
                state.next_number += 1;
            }
            false
        });
        number.map(|number| Work {
            lifecycle: self.clone(),
            number,
        })
    }

    fn narrow(&self, intake: Intake) {
        self.0
            .state
            .send_modify(|state| state.intake = state.intake.min(intake));
    }

    async fn wait_for(&self, holds: impl FnMut(&State) -> bool) {
        // The wait cannot fail, because `self` keeps the sender alive.
        let _ = self.0.state.subscribe().wait_for(holds).await;
    }
}

impl fmt::Debug for Lifecycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.state.borrow();
        f.debug_struct("Lifecycle")
            .field("intake", &state.intake)
            .field("running", &state.running.len())
            .finish()
    }
}

/// Running work, which a drain and a shutdown wait for until this guard is dropped. From [`Lifecycle::begin`].
#[derive(Debug)]
#[must_use = "dropping the guard ends the work"]
pub struct Work {
    lifecycle: Lifecycle,
    number: u64,
}

impl Work {
    /// Waits until the [finish time](Lifecycle::finish_time) of this work is over. The node goes on a second later.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn cut(&self) {
        let shared = &self.lifecycle.0;
        loop {
            // Created first, so that it also sees a cut between the check and its first poll.
            let risen = shared.cut.notified();
            if shared.cut_below.load(Ordering::SeqCst) > self.number {
                return;
            }
            risen.await;
        }
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.lifecycle.0.state.send_if_modified(|state| {
            state.running.remove(&self.number);
            state.standing.remove(&self.number);
            // Nobody waits for the end of work while the node takes more.
            state.intake < Intake::Everything
        });
    }
}

/// Side of a [`Lifecycle`] that its owner uses to go through the phases.
///
/// Work is numbered in the order in which it begins. A *mark* is the next number, so it stands for all work that has
/// begun so far. Waiting for a mark ends even if calls keep arriving.
impl Lifecycle {
    /// Makes [`Lifecycle::begin`] fail. Calls are still answered.
    #[doc(hidden)]
    pub fn refuse_work(&self) {
        self.narrow(Intake::CallsOfClients);
    }

    /// Also refuses new calls of clients.
    #[doc(hidden)]
    pub fn refuse_clients(&self) {
        self.narrow(Intake::CallsOfNodes);
    }

    /// Refuses all new work and calls.
    #[doc(hidden)]
    pub fn refuse_all(&self) {
        self.narrow(Intake::Nothing);
    }

    /// Takes new work again, unless the node shuts down.
    #[doc(hidden)]
    pub fn resume(&self) {
        self.0.state.send_modify(|state| {
            if !state.is_stopping {
                state.intake = Intake::Everything;
            }
        });
    }

    /// Like [`Self::refuse_clients`], for good.
    #[doc(hidden)]
    pub fn stop(&self) {
        self.0.state.send_modify(|state| {
            state.is_stopping = true;
            state.running.append(&mut state.standing);
            state.intake = state.intake.min(Intake::CallsOfNodes);
        });
    }

    /// Mark of the work that has begun so far.
    #[doc(hidden)]
    pub fn mark(&self) -> u64 {
        self.0.state.borrow().next_number
    }

    /// Names of the work before `mark` that still runs, each with its count if there are several.
    #[doc(hidden)]
    pub fn unfinished(&self, mark: u64) -> Vec<String> {
        let state = self.0.state.borrow();
        let mut counts = BTreeMap::<&str, usize>::new();
        for (_, name) in state.running.range(..mark) {
            *counts.entry(name).or_default() += 1;
        }
        let describe = |(name, count): (&&str, &usize)| match count {
            1 => (*name).to_owned(),
            _ => format!("{name} ({count} times)"),
        };
        let mut names = Vec::from_iter(counts.iter().take(MAX_NAMES).map(describe));
        if counts.len() > MAX_NAMES {
            names.push(format!("{} others", counts.len() - MAX_NAMES));
        }
        names
    }

    /// Waits until the work before `mark` has ended. The owner must have refused work before.
    #[doc(hidden)]
    pub async fn finished(&self, mark: u64) {
        self.wait_for(|state| state.running.range(..mark).next().is_none())
            .await;
    }

    /// Waits up to `time` for the work that has begun so far, and cuts the rest. Returns the names of the rest.
    #[doc(hidden)]
    pub async fn finish(&self, time: Duration) -> Vec<String> {
        let mark = self.mark();
        if timeout(time, self.finished(mark)).await.is_ok() {
            return Vec::new();
        }
        let names = self.unfinished(mark);
        self.0.cut_below.fetch_max(mark, Ordering::SeqCst);
        self.0.cut.notify_waiters();
        let _ = timeout(CLEAN_UP_TIME, self.finished(mark)).await;
        // Forget the work that ignores the cut, so that no later phase waits for it or names it again.
        self.0
            .state
            .send_modify(|state| state.running = state.running.split_off(&mark));
        names
    }
}
