//! Keeps a leader's append requests in the order in which it sent them.
//!
//! A leader has several append requests in flight to a follower (`network::pipeline`). They arrive in order, but
//! each is handled by its own task, so the core may receive them in any order. A request that overtakes its
//! predecessor causes a conflict, after which the leader starts over. So each request waits for its predecessor,
//! but only briefly, because that one may be lost.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

use crate::wire::WireVote;

/// Longest wait for the previous request. Reordering between tasks takes microseconds; a request that is missing
/// for longer is on another connection or lost.
const MAX_WAIT: Duration = Duration::from_millis(5);

/// Longest wait once entries of the same leader have arrived. The previous request is then most likely being decoded,
/// which takes a while if it is large, and a conflict would make the leader repeat all requests in flight.
const MAX_WAIT_IN_STREAM: Duration = Duration::from_millis(50);

/// Last entry that was handed to the core, and its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Passed {
    leader: WireVote,
    upto: u64,
}

/// Position up to which append requests were handed to the core. Later requests wait for it.
#[derive(Debug)]
pub(crate) struct AppendOrder(watch::Sender<Option<Passed>>);

impl Default for AppendOrder {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl AppendOrder {
    /// Waits until everything up to `prev` from `leader` was handed to the core. `log_end` is the last index of the
    /// log, as last read.
    pub(crate) async fn wait_for_previous(&self, leader: WireVote, prev: Option<u64>, log_end: Option<u64>) {
        if prev <= log_end {
            return;
        }
        let mut passed = self.0.subscribe();
        let in_stream = passed.borrow().is_some_and(|passed| passed.leader == leader);
        let wait = if in_stream { MAX_WAIT_IN_STREAM } else { MAX_WAIT };
        let preceded = passed.wait_for(|passed| {
            passed.is_some_and(|passed| passed.leader == leader && Some(passed.upto) >= prev)
        });
        // After the timeout the log decides whether the request fits.
        drop(timeout(wait, preceded).await);
    }

    /// Records that entries of `leader` up to `upto` were handed to the core, or are about to be.
    pub(crate) fn record(&self, leader: WireVote, upto: u64) {
        self.0.send_if_modified(|passed| {
            let later = passed.is_none_or(|passed| passed.leader != leader || passed.upto < upto);
            if later {
                *passed = Some(Passed { leader, upto });
            }
            later
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rivven_transport_rpc::TaskGroup;
    use tokio::time::Instant;

    use super::*;
    use crate::types;

    fn leader(term: u64) -> WireVote {
        types::vote(term, 1, true).into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_one_before_it_but_not_for_one_that_is_lost() {
        let order = Arc::new(AppendOrder::default());
        let begun = Instant::now();
        // No entry precedes the first request, and the log already has the predecessor of the second.
        order.wait_for_previous(leader(1), None, None).await;
        order.wait_for_previous(leader(1), Some(7), Some(7)).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);

        let overtaking = TaskGroup::current().spawn({
            let order = Arc::clone(&order);
            async move { order.wait_for_previous(leader(1), Some(9), Some(7)).await }
        });
        tokio::time::sleep(Duration::from_millis(1)).await;
        order.record(leader(1), 8);
        tokio::task::yield_now().await;
        assert!(!overtaking.is_finished(), "only a part of it is there");
        order.record(leader(1), 9);
        overtaking.await.unwrap();
        assert_eq!(begun.elapsed(), Duration::from_millis(1));

        // Requests of another leader do not count as predecessors.
        order.wait_for_previous(leader(2), Some(9), Some(7)).await;
        assert_eq!(begun.elapsed(), Duration::from_millis(1) + MAX_WAIT);
    }
}
