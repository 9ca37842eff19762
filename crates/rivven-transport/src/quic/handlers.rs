//! [`Handlers`]: the unfinished call handlers of one stream. The stream's task polls these handlers itself.
//!
//! Spawning a task and a timer for each call would cost more than running most handlers. Instead, each call has only a
//! waker, which tells the stream's task which handler to poll.
//!
//! All calls share one timer, which is set to the earliest deadline. When a call ends before its deadline, the timer is
//! left unchanged.

use std::{
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    thread,
};

use futures_util::{FutureExt as _, task::AtomicWaker};
use rivven_types::internal::lock;
use tokio::{
    task::coop::has_budget_remaining,
    time::{Instant, Sleep, sleep_until},
};

/// Unfinished handlers, keyed by call number. `F` is the future of a handler. `T` is a value that is stored with the
/// handler, and is returned when the handler ends.
///
/// The code that uses this type must limit the number of handlers.
pub(super) struct Handlers<F, T> {
    waiting: BTreeMap<u64, Handler<F, T>>,
    woken: Arc<Woken>,
    /// Timer that fires no later than the earliest deadline of all handlers. `None` only if no handler is waiting.
    timer: Option<Pin<Box<Sleep>>>,
}

struct Handler<F, T> {
    future: F,
    kept: T,
    deadline: Instant,
    waker: Arc<CallWaker>,
}

/// Handler that has ended.
pub(super) struct Ended<O, T> {
    /// Output of the handler, or an error if the handler has panicked.
    pub(super) outcome: thread::Result<O>,
    pub(super) kept: T,
}

/// Calls whose handlers must be polled, in the order in which they were woken.
#[derive(Default)]
struct Woken {
    calls: Mutex<VecDeque<u64>>,
    task: AtomicWaker,
}

struct CallWaker {
    call: u64,
    /// Whether the call is already in the queue of woken calls. The flag prevents duplicates, and so bounds the length
    /// of that queue.
    is_queued: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            lock(&self.woken.calls).push_back(self.call);
            self.woken.task.wake();
        }
    }
}

impl<F: Future + Unpin, T> Handlers<F, T> {
    pub(super) fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            woken: Arc::default(),
            timer: None,
        }
    }

    pub(super) fn contains(&self, call: u64) -> bool {
        self.waiting.contains_key(&call)
    }

    /// Polls a new handler once, and returns its result if it is ready.
    ///
    /// Otherwise stores the handler until `deadline`, and returns `None`. You must then call [`Self::poll`].
    pub(super) fn start(
        &mut self,
        call: u64,
        deadline: Instant,
        future: F,
        kept: T,
    ) -> Option<Ended<F::Output, T>> {
        let waker = Arc::new(CallWaker {
            call,
            is_queued: AtomicBool::new(false),
            woken: Arc::clone(&self.woken),
        });
        let mut handler = Handler {
            future,
            kept,
            deadline,
            waker,
        };
        if let Poll::Ready(outcome) = handler.poll() {
            let kept = handler.kept;
            return Some(Ended { outcome, kept });
        }
        self.waiting.insert(call, handler);
        match &mut self.timer {
            Some(timer) if timer.deadline() <= deadline => {}
            Some(timer) => timer.as_mut().reset(deadline),
            None => self.timer = Some(Box::pin(sleep_until(deadline))),
        }
        None
    }

    /// Drops the handler of `call`, if it still waits.
    pub(super) fn cancel(&mut self, call: u64) {
        self.waiting.remove(&call);
    }

    /// Polls the woken handlers, and passes those that end to `end`. Drops the handlers whose deadline has passed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, mut end: impl FnMut(Ended<F::Output, T>)) {
        self.woken.task.register(cx.waker());
        // Poll only the handlers that are queued now. A handler that wakes itself must wait for the next call of
        // `poll`, so that it cannot block the stream's requests and answers.
        let count = lock(&self.woken.calls).len();
        for _ in 0..count {
            // Yield once the task has used up its Tokio coop budget. Tokio would make all further handlers return
            // `Pending` anyway.
            if !has_budget_remaining() {
                cx.waker().wake_by_ref();
                break;
            }
            let Some(call) = lock(&self.woken.calls).pop_front() else {
                break;
            };
            if let Some(Poll::Ready(outcome)) = self.waiting.get_mut(&call).map(Handler::poll)
                && let Some(Handler { kept, .. }) = self.waiting.remove(&call)
            {
                end(Ended { outcome, kept });
            }
        }
        // If calls remain in the queue, wake this task again. Calls that were queued before the task registered its
        // waker have not woken it, and might otherwise never be polled.
        if !lock(&self.woken.calls).is_empty() {
            cx.waker().wake_by_ref();
        }
        self.expire(cx);
    }

    fn expire(&mut self, cx: &mut Context<'_>) {
        while !self.waiting.is_empty()
            && let Some(timer) = &mut self.timer
            && timer.poll_unpin(cx).is_ready()
        {
            let now = Instant::now();
            self.waiting.retain(|_, handler| handler.deadline > now);
            match self.waiting.values().map(|handler| handler.deadline).min() {
                Some(earliest) => timer.as_mut().reset(earliest),
                None => self.timer = None,
            }
        }
    }
}

impl<F: Future + Unpin, T> Handler<F, T> {
    fn poll(&mut self) -> Poll<thread::Result<F::Output>> {
        // Use `swap` instead of `store`, to synchronise with the thread that woke the handler. The poll below then sees
        // everything that the waking thread wrote before the wake-up.
        self.waker.is_queued.swap(false, Ordering::AcqRel);
        let waker = Waker::from(Arc::clone(&self.waker));
        let polling = AssertUnwindSafe(|| self.future.poll_unpin(&mut Context::from_waker(&waker)));
        match catch_unwind(polling) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, poll_fn},
        time::Duration,
    };

    use futures_util::future::BoxFuture;
    use tokio::{
        sync::oneshot,
        time::{sleep, timeout},
    };

    use super::*;

    type Table<T> = Handlers<BoxFuture<'static, ()>, T>;

    const SECOND: Duration = Duration::from_secs(1);

    /// Polls `handlers` for `time`. Returns what the ended ones have kept, and whether each has panicked.
    async fn run<T>(handlers: &mut Table<T>, time: Duration) -> Vec<(T, bool)> {
        let mut all = Vec::new();
        let polling = poll_fn(|cx| {
            handlers.poll(cx, |ended| all.push((ended.kept, ended.outcome.is_err())));
            Poll::<()>::Pending
        });
        timeout(time, polling).await.unwrap_err();
        all
    }

    #[tokio::test(start_paused = true)]
    async fn handlers_end_in_any_order_and_a_panic_ends_only_its_own() {
        let mut handlers = Table::new();
        let deadline = Instant::now() + 10 * SECOND;
        let panics = sleep(2 * SECOND).map(|()| panic!("planted")).boxed();
        assert!(
            handlers
                .start(1, deadline, sleep(3 * SECOND).boxed(), 1)
                .is_none()
        );
        assert!(handlers.start(2, deadline, panics, 2).is_none());
        assert!(handlers.start(3, deadline, sleep(SECOND).boxed(), 3).is_none());
        assert!(handlers.start(4, deadline, async {}.boxed(), 4).is_some());
        assert_eq!(
            run(&mut handlers, 5 * SECOND).await,
            [(3, false), (2, true), (1, false)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn each_handler_is_dropped_at_its_own_deadline_or_when_it_is_cancelled() {
        let mut handlers = Table::new();
        let began = Instant::now();
        for (call, seconds) in [(1, 6), (2, 2), (3, 4), (4, 60)] {
            handlers.start(call, began + seconds * SECOND, pending().boxed(), ());
        }
        handlers.cancel(4);
        assert!(run(&mut handlers, SECOND).await.is_empty());
        for left in [&[1, 3][..], &[1], &[]] {
            assert!(run(&mut handlers, 2 * SECOND).await.is_empty());
            assert!(handlers.waiting.keys().eq(left));
        }
        assert!(handlers.timer.is_none(), "an idle stream has no timer");
    }

    #[tokio::test(start_paused = true)]
    async fn the_deadline_of_an_answered_call_does_not_end_a_later_one() {
        let mut handlers = Table::new();
        handlers.start(1, Instant::now() + 2 * SECOND, sleep(SECOND).boxed(), 1);
        assert_eq!(run(&mut handlers, 3 * SECOND).await, [(1, false)]);
        handlers.start(2, Instant::now() + 2 * SECOND, sleep(SECOND).boxed(), 2);
        assert_eq!(run(&mut handlers, 3 * SECOND).await, [(2, false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn more_woken_handlers_than_the_budget_of_a_task_all_end() {
        let mut handlers = Table::new();
        let deadline = Instant::now() + 10 * SECOND;
        let start = |call| {
            let (sender, receiver) = oneshot::channel::<()>();
            handlers.start(call, deadline, receiver.map(drop).boxed(), ());
            sender
        };
        drop((0..1_000).map(start).collect::<Vec<_>>());
        let mut ended = 0;
        let polling = poll_fn(|cx| {
            handlers.poll(cx, |_| ended += 1);
            Poll::<()>::Pending
        });
        timeout(SECOND, polling).await.unwrap_err();
        assert_eq!(ended, 1_000);
    }
}
