//! Limits of the calls that are served at the same time on one call stream, in number and bytes.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use rivven_transport_rpc::internal::Load;
use rivven_types::internal::lock;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Limits of the calls on one call stream: all that a caller may have in flight.
///
/// A call counts from the header of its request until its answer is written, first with the bytes of the request, then
/// with those of the answer. So nothing more is read from a peer that does not read its answers.
///
/// The requests of a program count apart from those of this project's methods, so neither can keep the other unread.
#[derive(Debug, Default)]
pub(super) struct ServedLimits(Mutex<Used>);

#[derive(Debug, Default)]
struct Used {
    /// Calls of this project's methods. Its bytes include the unwritten answers of all calls.
    core: Load,
    program: Load,
    waiting: Option<Waker>,
}

/// Request, with the bytes that it holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    OfCore(usize),
    OfProgram(usize),
}

impl ServedLimits {
    /// Returns a permit for `request`, if the limits allow one.
    ///
    /// Answers may exceed the limit, because their length is known only afterwards. A single call is always allowed,
    /// because its method limits it.
    pub(super) fn try_acquire(
        self: &Arc<Self>,
        request: Request,
        in_flight: TaskTrackerToken,
    ) -> Option<ServedPermit> {
        lock(&self.0)
            .add(request)
            .then(|| self.permit(request, in_flight))
    }

    /// Waits until the limits allow `request`. Cancel safe. Only one task may wait.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        request: Request,
        in_flight: TaskTrackerToken,
    ) -> ServedPermit {
        poll_fn(|cx| self.poll_add(request, cx)).await;
        self.permit(request, in_flight)
    }

    fn poll_add(&self, request: Request, cx: &mut Context<'_>) -> Poll<()> {
        let mut used = lock(&self.0);
        if used.add(request) {
            return Poll::Ready(());
        }
        used.waiting = Some(cx.waker().clone());
        Poll::Pending
    }

    fn permit(self: &Arc<Self>, request: Request, in_flight: TaskTrackerToken) -> ServedPermit {
        ServedPermit {
            limits: Arc::clone(self),
            request,
            answer_bytes: 0,
            _in_flight: in_flight,
        }
    }

    fn change(&self, change: impl FnOnce(&mut Used)) {
        let mut used = lock(&self.0);
        change(&mut used);
        let waiting = used.waiting.take();
        drop(used);
        if let Some(waiting) = waiting {
            waiting.wake();
        }
    }
}

impl Used {
    fn add(&mut self, request: Request) -> bool {
        let fits = match request {
            Request::OfCore(len) => self.core.has_room(len, Load::MAX_OF_CORE),
            Request::OfProgram(len) => {
                self.program.has_room(len, Load::MAX_OF_PROGRAM) && self.core.bytes <= Load::MAX_OF_CORE.bytes
            }
        };
        if !fits && self.core.calls + self.program.calls > 0 {
            return false;
        }
        let (load, len) = self.account(request);
        load.enter(len);
        true
    }

    /// Load that `request` is part of, and its bytes.
    const fn account(&mut self, request: Request) -> (&mut Load, usize) {
        match request {
            Request::OfCore(len) => (&mut self.core, len),
            Request::OfProgram(len) => (&mut self.program, len),
        }
    }
}

/// Permit of one call, released when dropped. Also counts the call as in flight.
#[derive(Debug)]
pub(super) struct ServedPermit {
    limits: Arc<ServedLimits>,
    request: Request,
    answer_bytes: usize,
    _in_flight: TaskTrackerToken,
}

impl ServedPermit {
    /// Replaces the bytes of the request with those of the answer. Call it only once.
    pub(super) fn answered(&mut self, len: usize) {
        self.limits.change(|used| {
            let (load, request_bytes) = used.account(self.request);
            load.bytes -= request_bytes;
            used.core.bytes += len;
        });
        let (Request::OfCore(bytes) | Request::OfProgram(bytes)) = &mut self.request;
        *bytes = 0;
        self.answer_bytes = len;
    }
}

impl Drop for ServedPermit {
    fn drop(&mut self) {
        self.limits.change(|used| {
            let (load, request_bytes) = used.account(self.request);
            load.leave(request_bytes);
            used.core.bytes -= self.answer_bytes;
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::task::TaskTracker;

    use super::*;

    const MAX_BYTES: usize = Load::MAX_OF_CORE.bytes;

    #[test]
    fn a_program_and_the_core_share_only_the_limit_of_unwritten_answers() {
        let tracker = TaskTracker::new();
        let limits = Arc::new(ServedLimits::default());
        let acquire = |request| limits.try_acquire(request, tracker.token());
        let mut of_program: Vec<_> = std::iter::from_fn(|| acquire(Request::OfProgram(100))).collect();
        assert_eq!(of_program.len(), Load::MAX_OF_PROGRAM.calls);
        let of_core = acquire(Request::OfCore(MAX_BYTES)).unwrap();
        of_program.truncate(1);
        assert!(acquire(Request::OfProgram(100)).is_some());
        of_program[0].answered(1);
        assert!(acquire(Request::OfProgram(100)).is_none());
        drop((of_core, of_program));
        let used = lock(&limits.0);
        assert_eq!([used.core, used.program], [Load::default(); 2]);
    }

    #[test]
    fn calls_and_bytes_are_limited_and_answers_count_until_they_are_written() {
        let tracker = TaskTracker::new();
        let limits = Arc::new(ServedLimits::default());
        let acquire = |len| limits.try_acquire(Request::OfCore(len), tracker.token());
        let half = MAX_BYTES / 2;
        let one = acquire(half).unwrap();
        let mut two = acquire(half).unwrap();
        assert!(acquire(1).is_none());
        drop(one);
        two.answered(MAX_BYTES);
        assert!(acquire(1).is_none(), "a long answer waits to be written");
        drop(two);
        let many: Vec<_> = (0..Load::MAX_OF_CORE.calls)
            .map(|_| acquire(0).unwrap())
            .collect();
        assert!(acquire(0).is_none());
        drop(many);
        assert!(
            acquire(2 * MAX_BYTES).is_some(),
            "a single call is always allowed"
        );
    }

    #[tokio::test]
    async fn a_waiting_call_gets_its_permit_when_the_limits_allow_it() {
        let tracker = TaskTracker::new();
        let limits = Arc::new(ServedLimits::default());
        let full = limits.acquire(Request::OfCore(MAX_BYTES), tracker.token()).await;
        let mut next = std::pin::pin!(limits.acquire(Request::OfCore(1), tracker.token()));
        assert!(futures_util::poll!(next.as_mut()).is_pending());
        drop(full);
        next.await;
        assert_eq!(lock(&limits.0).core.calls, 0);
    }
}
