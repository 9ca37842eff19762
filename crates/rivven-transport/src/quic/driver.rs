//! Driver: a task of quinn, which moves packets between the socket and the streams, and which any thread can poll.

use std::{
    cell::RefCell,
    fmt,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, TryLockError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;
use rivven_types::internal::lock;
use tokio::sync::Notify;

/// Task of quinn.
pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Task of quinn for an endpoint or a connection, which any thread can poll.
///
/// A task on the callers' runtime, the runner, polls it. A thread that gives it work can poll it itself ([`send_now`]),
/// and the standby polls it while the callers' runtime is blocked.
pub(super) struct Driver {
    task: Mutex<Option<Task>>,
    /// Waker of the runner.
    runner: AtomicWaker,
    /// True if the task must be polled.
    woken: AtomicBool,
    ended: AtomicBool,
    /// Number of polls so far.
    polls: AtomicU64,
    /// State at the last call of [`Driver::is_stuck`].
    last_check: AtomicU64,
    standby: Arc<StandbySignal>,
}

/// Signal to the standby that a driver was woken, which it needs while it polls the drivers.
#[derive(Debug, Default)]
pub(super) struct StandbySignal {
    /// True while the standby polls all drivers and reads the socket.
    pub(super) active: AtomicBool,
    /// Notified when a driver is woken while the standby is active.
    pub(super) woken: Notify,
}

impl StandbySignal {
    fn driver_was_woken(&self) {
        if self.active.load(Ordering::Acquire) {
            self.woken.notify_one();
        }
    }
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").finish_non_exhaustive()
    }
}

impl Driver {
    pub(super) fn new(task: Task, standby: Arc<StandbySignal>) -> Arc<Self> {
        Arc::new(Self {
            task: Mutex::new(Some(task)),
            runner: AtomicWaker::new(),
            woken: AtomicBool::new(true),
            ended: AtomicBool::new(false),
            polls: AtomicU64::new(0),
            last_check: AtomicU64::new(0),
            standby,
        })
    }

    /// Polls the task for the runner. `waker` is that of this driver.
    pub(super) fn poll_as_runner(&self, cx: &Context<'_>, waker: &Waker) -> Poll<()> {
        self.runner.register(cx.waker());
        if !self.woken.swap(false, Ordering::AcqRel) {
            return match *lock(&self.task) {
                Some(_) => Poll::Pending,
                None => Poll::Ready(()),
            };
        }
        self.poll(&mut lock(&self.task), waker)
    }

    /// Polls the task on this thread. If another thread is polling it, the runner polls it again afterwards.
    pub(super) fn poll_here(self: &Arc<Self>) {
        let waker = Waker::from(Arc::clone(self));
        let needs_runner = match self.task.try_lock() {
            Ok(mut task) => {
                // Synchronises with the wake-up that this poll replaces, so that the poll sees its cause.
                self.woken.swap(false, Ordering::AcqRel);
                self.poll(&mut task, &waker).is_ready()
            }
            Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => true,
        };
        if needs_runner {
            waker.wake();
        }
    }

    /// Polls the task on this thread, after any other thread that is polling it.
    pub(super) fn poll_now(self: &Arc<Self>) {
        let waker = Waker::from(Arc::clone(self));
        let polled = self.poll(&mut lock(&self.task), &waker);
        if polled.is_ready() {
            waker.wake();
        }
    }

    fn poll(&self, task: &mut Option<Task>, waker: &Waker) -> Poll<()> {
        self.polls.fetch_add(1, Ordering::Relaxed);
        let polled = poll(task, waker);
        if polled.is_ready() {
            self.ended.store(true, Ordering::Release);
        }
        polled
    }

    /// Drops the task, and with it the endpoint or connection.
    pub(super) fn end(&self) {
        let task = lock(&self.task).take();
        drop(task);
        self.ended.store(true, Ordering::Release);
        self.runner.wake();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Makes the runner poll the task.
    pub(super) fn wake_runner(&self) {
        self.woken.swap(true, Ordering::AcqRel);
        self.runner.wake();
    }

    /// Number of polls so far.
    pub(super) fn polls(&self) -> u64 {
        self.polls.load(Ordering::Relaxed)
    }

    /// Whether the task must be polled.
    pub(super) fn is_woken(&self) -> bool {
        self.woken.load(Ordering::Acquire)
    }

    /// Whether the task must be polled, and has not been polled since the last call of this function, when it had
    /// to be polled too.
    pub(super) fn is_stuck(&self) -> bool {
        let woken = self.is_woken();
        let state = (self.polls() << 1) | u64::from(woken);
        self.last_check.swap(state, Ordering::Relaxed) == state && woken
    }
}

fn poll(task: &mut Option<Task>, waker: &Waker) -> Poll<()> {
    let Some(running) = task else {
        return Poll::Ready(());
    };
    DEFERRED.set(Some(Vec::new()));
    let polled = running.as_mut().poll(&mut Context::from_waker(waker));
    for deferred in DEFERRED.take().unwrap_or_default() {
        deferred.wake();
    }
    if polled.is_ready() {
        *task = None;
    }
    polled
}

impl Wake for Driver {
    fn wake(self: Arc<Self>) {
        self.woken.swap(true, Ordering::AcqRel);
        let is_polled_here = FIRST_WOKEN.with_borrow_mut(|first| match first {
            Some(slot @ None) => {
                *slot = Some(Arc::clone(&self));
                true
            }
            Some(Some(first)) => Arc::ptr_eq(first, &self),
            None => false,
        });
        if !is_polled_here {
            self.runner.wake();
            self.standby.driver_was_woken();
        }
    }
}

thread_local! {
    /// During [`send_now`]: the driver that was woken first.
    static FIRST_WOKEN: RefCell<Option<Option<Arc<Driver>>>> = const { RefCell::new(None) };

    /// While a driver is polled: tasks to wake after the poll.
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `write`, which writes to a stream, and sends the data from this thread.
///
/// Only for small writes, because the caller's thread does the work of sending.
pub(super) fn send_now<T>(write: impl FnOnce() -> T) -> T {
    FIRST_WOKEN.set(Some(None));
    // If `write` panics, the value remains set until the next call. Until then it can only delay a wake-up by this
    // thread, whose task has ended.
    let result = write();
    let driver = FIRST_WOKEN.take().flatten();
    if let Some(driver) = driver {
        driver.poll_here();
    }
    result
}

/// Awaits `reading`, and is woken only after the connection's driver has released the lock of the connection.
///
/// The driver holds that lock while it wakes readers. A reader that is woken immediately would block on it.
pub(super) async fn woken_after_poll<F: Future>(reading: F) -> F::Output {
    let mut reading = pin!(reading);
    let mut known: Option<(Waker, Waker)> = None;
    poll_fn(|cx| {
        if known.as_ref().is_none_or(|(task, _)| !task.will_wake(cx.waker())) {
            let task = cx.waker().clone();
            known = Some((task.clone(), Waker::from(Arc::new(DeferredWaker(task)))));
        }
        let waker = known.as_ref().map_or(cx.waker(), |(_, deferred)| deferred);
        reading.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await
}

/// Waker for [`woken_after_poll`].
struct DeferredWaker(Waker);

impl Wake for DeferredWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_deferred = DEFERRED
            .with_borrow_mut(|deferred| deferred.as_mut().map(|deferred| deferred.push(self.0.clone())));
        if is_deferred.is_none() {
            self.0.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_is_woken_after_the_poll_of_the_driver() {
        struct Flag(AtomicBool);
        impl Wake for Flag {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::SeqCst);
            }
        }
        let flag = Arc::new(Flag(AtomicBool::new(false)));
        let woken = || flag.0.swap(false, Ordering::SeqCst);
        let mut registered = None;
        let reading = woken_after_poll(poll_fn(|cx| {
            registered = Some(cx.waker().clone());
            Poll::<()>::Pending
        }));
        let polled = pin!(reading).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&flag))));
        assert!(polled.is_pending());
        let registered = registered.unwrap();
        let deferred = registered.clone();
        let during = Arc::clone(&flag);
        let mut task: Option<Task> = Some(Box::pin(async move {
            deferred.wake();
            assert!(!during.0.load(Ordering::SeqCst));
        }));
        assert!(poll(&mut task, Waker::noop()).is_ready());
        assert!(woken());
        registered.wake();
        assert!(woken(), "woken immediately outside a poll");
    }
}
