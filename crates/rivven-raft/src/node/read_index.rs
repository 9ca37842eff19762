//! Batches read index requests: one request to the leader serves all reads that waited when it was sent.
//!
//! A linearizable read needs a read index that the leader confirmed after the read began (Raft dissertation,
//! section 6.4); reads can share one. The first read sends a request. Reads that arrive while it is in flight share
//! the next one. So the busier a node is, the more reads each request serves.

use std::sync::{Mutex, MutexGuard};

use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use crate::wire::Freshness;

/// Reason why the leader returned no read index.
#[derive(Clone, Debug)]
pub(crate) enum ReadIndexFailure {
    /// The node does not lead, and names the leader if it knows one.
    NotLeader(Option<NodeId>),
    /// No quorum confirmed the leader in time.
    Unconfirmed(String),
    /// The node takes no part in Raft, for this reason.
    Stopped(String),
}

/// Result of a request: the read index.
type IndexResult = Result<u64, ReadIndexFailure>;

/// Batches of read index requests that wait for this node or for another leader.
#[derive(Debug, Default)]
pub(crate) struct ReadIndexBatchers {
    /// Requests that this node answers as the leader, for its own reads and for reads of other nodes.
    pub(crate) local: ByFreshness,
    /// Requests to another leader. Kept separate: otherwise two nodes that take each other for the leader would
    /// wait for each other.
    pub(crate) remote: ByFreshness,
}

/// One batcher for each kind of read index.
#[derive(Debug, Default)]
pub(crate) struct ByFreshness {
    round: ReadIndexBatcher,
    lease: ReadIndexBatcher,
}

impl ByFreshness {
    /// Batcher of the reads that need `how`.
    pub(crate) const fn of(&self, how: Freshness) -> &ReadIndexBatcher {
        match how {
            Freshness::Round => &self.round,
            Freshness::Lease => &self.lease,
        }
    }
}

/// Queue of reads that wait for the same kind of read index.
#[derive(Debug, Default)]
pub(crate) struct ReadIndexBatcher(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// True while a request is in flight, or a waiter was told to send one.
    running: bool,
    waiting: Vec<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    deadline: Instant,
    notice: oneshot::Sender<Notice>,
}

/// Message to a waiter.
#[derive(Debug)]
enum Notice {
    Result(IndexResult),
    /// Send the next request.
    StartBatch,
}

/// Receiver of a waiter. If it is dropped after the waiter was told to send the next request, another waiter is
/// told instead.
struct WaiterGuard<'a> {
    batcher: &'a ReadIndexBatcher,
    notice: oneshot::Receiver<Notice>,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.notice.close();
        if let Ok(Notice::StartBatch) = self.notice.try_recv() {
            self.batcher.pass_on();
        }
    }
}

/// Request in flight with its waiters. If it is dropped early, its waiters stay in the queue for the next request.
struct Batch<'a> {
    batcher: &'a ReadIndexBatcher,
    waiters: Vec<Waiter>,
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        // Waiters without a result join the next request, which starts later and therefore serves them too.
        self.batcher.state().waiting.append(&mut self.waiters);
        self.batcher.pass_on();
    }
}

impl ReadIndexBatcher {
    /// Returns the result of a request that starts after this call. `ask` sends the request; its argument is the
    /// latest deadline of all waiters.
    ///
    /// Cancel safety: if a call is dropped, the others continue.
    ///
    /// # Errors
    /// That of the request, or the deadline has passed.
    pub(crate) async fn join<F: Future<Output = IndexResult>>(
        &self,
        deadline: Instant,
        ask: impl FnOnce(Instant) -> F,
    ) -> IndexResult {
        if let Some(notice) = self.wait(deadline) {
            let mut guard = WaiterGuard {
                batcher: self,
                notice,
            };
            match timeout_at(deadline, &mut guard.notice).await {
                Ok(Ok(Notice::Result(found))) => return found,
                Ok(Ok(Notice::StartBatch)) => {}
                Ok(Err(_)) | Err(_) => {
                    return Err(ReadIndexFailure::Unconfirmed("the deadline passed".into()));
                }
            }
        }
        let mut batch = Batch {
            batcher: self,
            waiters: std::mem::take(&mut self.state().waiting),
        };
        let latest = batch
            .waiters
            .iter()
            .map(|waiter| waiter.deadline)
            .fold(deadline, Instant::max);
        let found = ask(latest).await;
        for waiter in batch.waiters.drain(..) {
            drop(waiter.notice.send(Notice::Result(found.clone())));
        }
        found
    }

    /// Adds a waiter. `None` if no request is in flight, so that the caller has to send one.
    fn wait(&self, deadline: Instant) -> Option<oneshot::Receiver<Notice>> {
        let mut state = self.state();
        if !state.running {
            state.running = true;
            return None;
        }
        let (notice, waits) = oneshot::channel();
        state.waiting.push(Waiter { deadline, notice });
        Some(waits)
    }

    /// Tells one of the waiters to send the next request.
    fn pass_on(&self) {
        let mut state = self.state();
        while let Some(next) = state.waiting.pop() {
            if next.notice.send(Notice::StartBatch).is_ok() {
                return;
            }
        }
        state.running = false;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No critical section can leave the state inconsistent.
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU64, Ordering},
        time::Duration,
    };

    use futures_util::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    /// Request that takes 10 ms and returns its number.
    async fn ask(made: &AtomicU64) -> IndexResult {
        let number = made.fetch_add(1, Ordering::Relaxed);
        sleep(Duration::from_millis(10)).await;
        Ok(number)
    }

    #[tokio::test(start_paused = true)]
    async fn one_round_serves_all_who_waited_before_it_began() {
        let batcher = ReadIndexBatcher::default();
        let made = AtomicU64::new(0);
        let read = async |after| {
            sleep(Duration::from_millis(after)).await;
            batcher.join(soon(), |_| ask(&made)).await.unwrap()
        };
        // The first read sends a request; those that arrive while it is in flight share the next.
        let numbers = join_all([0, 1, 2, 3, 9, 12, 13].map(read)).await;
        assert_eq!(numbers, [0, 1, 1, 1, 1, 2, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_read_does_not_block_the_others() {
        let batcher = ReadIndexBatcher::default();
        let made = AtomicU64::new(0);
        let given_up = timeout(Duration::from_millis(5), batcher.join(soon(), |_| ask(&made)));
        let long_wait = async {
            sleep(Duration::from_millis(1)).await;
            batcher.join(soon(), |_| ask(&made)).await
        };
        let short_wait = async {
            sleep(Duration::from_millis(1)).await;
            timeout(Duration::from_millis(5), batcher.join(soon(), |_| ask(&made))).await
        };
        let (first, second, third) = tokio::join!(given_up, long_wait, short_wait);
        assert!(first.is_err() && third.is_err());
        // Two requests were dropped before the one that served this read.
        assert_eq!(second.unwrap(), 2);
        assert_eq!(batcher.join(soon(), |_| ask(&made)).await.unwrap(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_that_fails_fails_for_all_it_was_made_for() {
        let batcher = ReadIndexBatcher::default();
        let fail = |_| async {
            sleep(Duration::from_millis(10)).await;
            Err(ReadIndexFailure::NotLeader(Some(2)))
        };
        let failed = join_all([(); 3].map(|()| batcher.join(soon(), fail))).await;
        assert!(
            failed
                .iter()
                .all(|found| matches!(found, Err(ReadIndexFailure::NotLeader(Some(2)))))
        );
        let late = batcher.join(Instant::now(), fail).await;
        assert!(late.is_err());
    }
}
