//! [`Driver`]: a task that moves bytes between a socket and the calls, and that any thread can poll.
//!
//! An answer passes up to three of them: quinn's tasks of the endpoint and of the connection, and the reader of its call
//! stream. Each polls the next one in place ([`pass_on`]), so the runtime schedules only the first and the caller. With a
//! task for each, tokio would hand the end of that chain to another thread, and wake that thread for it.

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

/// Drivers that are polled in place, one after another: that of a connection, and a reader.
const MAX_IN_PLACE: usize = 2;

/// Future of a driver. It must not block, and must not run the code of a program.
pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Task that any thread can poll.
///
/// A task on the callers' runtime, the runner, polls it. A thread that gives it work can poll it itself ([`send_now`]),
/// and the standby polls those of quinn while the callers' runtime is blocked.
pub(crate) struct Driver {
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
pub(crate) struct StandbySignal {
    /// True while the standby polls all drivers and reads the socket.
    pub(crate) active: AtomicBool,
    /// Notified when a driver is woken while the standby is active.
    pub(crate) woken: Notify,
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
    pub(crate) fn new(task: Task, standby: Arc<StandbySignal>) -> Arc<Self> {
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

    /// Runs `task` as a driver without a standby. The task that awaits this is its runner.
    pub(crate) async fn run(task: Task) {
        let running = EndOnDrop(Self::new(task, Arc::default()));
        let waker = Waker::from(Arc::clone(&running.0));
        poll_fn(|cx| running.0.poll_as_runner(cx, &waker)).await;
    }

    /// Polls the task for the runner. `waker` is that of this driver.
    pub(crate) fn poll_as_runner(&self, cx: &Context<'_>, waker: &Waker) -> Poll<()> {
        self.runner.register(cx.waker());
        if !self.woken.swap(false, Ordering::AcqRel) {
            return match *lock(&self.task) {
                Some(_) => Poll::Pending,
                None => Poll::Ready(()),
            };
        }
        pass_on(|| self.poll(&mut lock(&self.task), waker))
    }

    /// Polls the task on this thread. If another thread is polling it, the runner polls it again afterwards.
    pub(crate) fn poll_here(self: &Arc<Self>) {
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
            self.schedule();
        }
    }

    /// Polls the task on this thread, after any other thread that is polling it.
    pub(crate) fn poll_now(self: &Arc<Self>) {
        let waker = Waker::from(Arc::clone(self));
        let polled = self.poll(&mut lock(&self.task), &waker);
        if polled.is_ready() {
            self.schedule();
        }
    }

    /// Makes the runner poll the task, or the standby if that is active.
    fn schedule(&self) {
        self.wake_runner();
        self.standby.driver_was_woken();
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
    pub(crate) fn end(&self) {
        let task = lock(&self.task).take();
        drop(task);
        self.ended.store(true, Ordering::Release);
        self.runner.wake();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Makes the runner poll the task.
    pub(crate) fn wake_runner(&self) {
        self.woken.swap(true, Ordering::AcqRel);
        self.runner.wake();
    }

    /// Number of polls so far.
    pub(crate) fn polls(&self) -> u64 {
        self.polls.load(Ordering::Relaxed)
    }

    /// Whether the task must be polled.
    pub(crate) fn is_woken(&self) -> bool {
        self.woken.load(Ordering::Acquire)
    }

    /// Whether the task must be polled, and has not been polled since the last call of this function, when it had
    /// to be polled too.
    pub(crate) fn is_stuck(&self) -> bool {
        let woken = self.is_woken();
        let state = (self.polls() << 1) | u64::from(woken);
        self.last_check.swap(state, Ordering::Relaxed) == state && woken
    }
}

/// Ends a driver, whose task may hold its waker and so would never be dropped.
struct EndOnDrop(Arc<Driver>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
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
    /// During [`catch_first`]: the driver that was woken first.
    static FIRST_WOKEN: RefCell<Option<Option<Arc<Driver>>>> = const { RefCell::new(None) };

    /// While a driver is polled: tasks to wake after the poll.
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `write`, which writes to a stream, and sends the data from this thread.
///
/// Only for small writes, because the caller's thread does the work of sending.
pub(crate) fn send_now<T>(write: impl FnOnce() -> T) -> T {
    let (result, driver) = catch_first(write);
    if let Some(driver) = driver {
        driver.poll_here();
    }
    result
}

/// Runs `receive`, then polls the first driver that it has woken, and then the first that this one has woken.
pub(crate) fn pass_on<T>(receive: impl FnOnce() -> T) -> T {
    let (result, mut next) = catch_first(receive);
    for _ in 0..MAX_IN_PLACE {
        let Some(driver) = next else {
            return result;
        };
        next = catch_first(|| driver.poll_here()).1;
    }
    if let Some(driver) = next {
        driver.schedule();
    }
    result
}

/// Runs `work`. The first driver that it wakes is not scheduled but returned, and the caller must poll it.
fn catch_first<T>(work: impl FnOnce() -> T) -> (T, Option<Arc<Driver>>) {
    let _outer = Outer(FIRST_WOKEN.replace(Some(None)));
    let result = work();
    (result, FIRST_WOKEN.take().flatten())
}

/// State of an enclosing [`catch_first`], which is restored on drop.
struct Outer(Option<Option<Arc<Driver>>>);

impl Drop for Outer {
    fn drop(&mut self) {
        // A driver is left only after a panic.
        if let Some(driver) = FIRST_WOKEN.replace(self.0.take()).flatten() {
            driver.schedule();
        }
    }
}

/// Awaits `reading`, and is woken only after the connection's driver has released the lock of the connection.
///
/// The driver holds that lock while it wakes readers. A reader that is woken immediately would block on it.
pub(crate) async fn woken_after_poll<F: Future>(reading: F) -> F::Output {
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

    /// Driver that counts its polls, and wakes `next` in each.
    fn waking(next: Option<Waker>) -> Arc<Driver> {
        let task = poll_fn(move |_| {
            next.iter().for_each(Waker::wake_by_ref);
            Poll::Pending
        });
        let driver = Driver::new(Box::pin(task), Arc::default());
        driver.woken.store(false, Ordering::SeqCst);
        driver
    }

    #[test]
    fn a_chain_of_drivers_is_polled_in_place_up_to_its_limit() {
        let third = waking(None);
        let second = waking(Some(Arc::clone(&third).into()));
        let first = waking(Some(Arc::clone(&second).into()));
        let beside = waking(None);
        pass_on(|| {
            for driver in [&first, &beside] {
                Waker::from(Arc::clone(driver)).wake();
            }
        });
        assert_eq!(
            [first, second, third, beside].map(|driver| (driver.polls(), driver.is_woken())),
            [(1, false), (1, false), (0, true), (0, true)]
        );
    }

    #[test]
    fn a_panic_loses_no_wake_up() {
        let panicked = std::panic::catch_unwind(|| pass_on::<()>(|| panic!("planted")));
        assert!(panicked.is_err());
        assert!(
            FIRST_WOKEN.with_borrow(Option::is_none),
            "wake-ups are still caught"
        );
    }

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
