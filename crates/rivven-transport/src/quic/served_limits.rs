//! Limits of the calls that are served at the same time on one call stream, in number and bytes.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use rivven_transport_rpc::internal::CallLimits;
use rivven_types::internal::lock;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Limits of the calls on one call stream: all that a caller may have in flight.
///
/// A call counts from the header of its request until its answer is written, first with the bytes of the request, then
/// with those of the answer. So nothing more is read from a peer that does not read its answers.
#[derive(Debug, Default)]
pub(super) struct ServedLimits(Mutex<Used>);

#[derive(Debug, Default)]
struct Used {
    calls: usize,
    bytes: usize,
    waiting: Option<Waker>,
}

impl ServedLimits {
    /// Returns a permit for a call of `len` bytes, if the limits allow one.
    ///
    /// Answers may exceed the limit, because their length is known only afterwards. A single call is always allowed,
    /// because its method limits it.
    pub(super) fn try_acquire(
        self: &Arc<Self>,
        len: usize,
        in_flight: TaskTrackerToken,
    ) -> Option<ServedPermit> {
        lock(&self.0).add(len).then(|| self.permit(len, in_flight))
    }

    /// Waits until the limits allow a call of `len` bytes. Cancel safe. Only one task may wait.
    pub(super) async fn acquire(self: &Arc<Self>, len: usize, in_flight: TaskTrackerToken) -> ServedPermit {
        poll_fn(|cx| self.poll_add(len, cx)).await;
        self.permit(len, in_flight)
    }

    fn poll_add(&self, len: usize, cx: &mut Context<'_>) -> Poll<()> {
        let mut used = lock(&self.0);
        if used.add(len) {
            return Poll::Ready(());
        }
        used.waiting = Some(cx.waker().clone());
        Poll::Pending
    }

    fn permit(self: &Arc<Self>, bytes: usize, in_flight: TaskTrackerToken) -> ServedPermit {
        ServedPermit {
            limits: Arc::clone(self),
            bytes,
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
    fn add(&mut self, len: usize) -> bool {
        let fits =
            self.calls < CallLimits::MAX_CALLS && self.bytes.saturating_add(len) <= CallLimits::MAX_BYTES;
        if !fits && self.calls > 0 {
            return false;
        }
        self.calls += 1;
        self.bytes += len;
        true
    }
}

/// Permit of one call, released when dropped. Also counts the call as in flight.
#[derive(Debug)]
pub(super) struct ServedPermit {
    limits: Arc<ServedLimits>,
    bytes: usize,
    _in_flight: TaskTrackerToken,
}

impl ServedPermit {
    /// Replaces the bytes of the request with those of the answer.
    pub(super) fn answered(&mut self, len: usize) {
        if len != self.bytes {
            let before = std::mem::replace(&mut self.bytes, len);
            self.limits.change(|used| used.bytes = used.bytes - before + len);
        }
    }
}

impl Drop for ServedPermit {
    fn drop(&mut self) {
        self.limits.change(|used| {
            used.calls -= 1;
            used.bytes -= self.bytes;
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::task::TaskTracker;

    use super::*;

    #[test]
    fn calls_and_bytes_are_limited_and_answers_count_until_they_are_written() {
        let tracker = TaskTracker::new();
        let limits = Arc::new(ServedLimits::default());
        let acquire = |len| limits.try_acquire(len, tracker.token());
        let half = CallLimits::MAX_BYTES / 2;
        let one = acquire(half).unwrap();
        let mut two = acquire(half).unwrap();
        assert!(acquire(1).is_none());
        drop(one);
        two.answered(CallLimits::MAX_BYTES);
        assert!(acquire(1).is_none(), "a long answer waits to be written");
        drop(two);
        let many: Vec<_> = (0..CallLimits::MAX_CALLS).map(|_| acquire(0).unwrap()).collect();
        assert!(acquire(0).is_none());
        drop(many);
        assert!(
            acquire(2 * CallLimits::MAX_BYTES).is_some(),
            "a single call is always allowed"
        );
    }

    #[tokio::test]
    async fn a_waiting_call_gets_its_permit_when_the_limits_allow_it() {
        let tracker = TaskTracker::new();
        let limits = Arc::new(ServedLimits::default());
        let full = limits.acquire(CallLimits::MAX_BYTES, tracker.token()).await;
        let mut next = std::pin::pin!(limits.acquire(1, tracker.token()));
        assert!(futures_util::poll!(next.as_mut()).is_pending());
        drop(full);
        next.await;
        assert_eq!(lock(&limits.0).calls, 0);
    }
}
