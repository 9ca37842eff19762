//! [`Gather`]: sends the batches of many partitions in one call to their leader.
//!
//! On each replica, the fixed cost of a batch is several times the cost of a small record. Large batches are therefore
//! cheaper. If a client with many partitions sent every batch as early as possible, many small batches would queue up
//! at the nodes.
//!
//! Under such a load, each partition therefore *rests*: it pauses after each answer. New records wait in the client
//! during the pause, and are then sent as one larger batch.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_cluster::{NodeId, Outcome, transport::CallCtx};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{
    repeat::{Attempts, append_alone},
    route::{Failed, Link},
};
use crate::{
    LogError, Sequence,
    record::has_attributes,
    wire::{AppendMany, AppendRequest, Gathered, MAX_PIECES},
};

/// While a client has at most this many unanswered batches, each batch is sent in its own call. Above this threshold,
/// batches share calls.
const MAX_SINGLE: usize = 8;

/// A batch above this size is always sent in its own call.
const MAX_BATCH_BYTES: usize = 128 << 10;

/// Size limit of a call that carries several batches. Once the call has reached this size, no more batches are added.
const CALL_BYTES: usize = 512 << 10;

/// Maximum number of concurrent multi-batch calls to one node. Further batches wait. A call that takes longer than
/// `SLOW_CALL_AFTER` stops counting towards this limit.
const MAX_CALLS: usize = 3;
const SLOW_CALL_AFTER: Duration = Duration::from_millis(100);

/// Each time this many batches have queued up for a node, the client starts one more concurrent call to that node.
const BATCHES_PER_CALL: usize = 64;

/// Timeout of a call that carries several batches. After a timeout, each of these batches is retried separately.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// If a client has more unanswered batches than this, its partitions pause between batches. This many batches are
/// enough to keep the nodes busy.
const MAX_WITHOUT_REST: usize = 128;

/// Longest pause of a partition between two batches.
const MAX_REST: Duration = Duration::from_millis(100);

/// Batches in flight from all handles of one [`LogClient`](crate::LogClient).
#[derive(Debug)]
pub(super) struct Gather {
    unanswered: AtomicUsize,
    /// Lowest latency of any batch so far, in microseconds.
    fastest_us: AtomicU64,
    lanes: Mutex<BTreeMap<NodeId, Lane>>,
}

impl Default for Gather {
    fn default() -> Self {
        Self {
            unanswered: AtomicUsize::new(0),
            fastest_us: AtomicU64::new(u64::MAX),
            lanes: Mutex::default(),
        }
    }
}

#[derive(Debug, Default)]
struct Lane {
    waiting: VecDeque<Waiting>,
    calls: usize,
}

#[derive(Debug)]
struct Waiting {
    link: Arc<Link>,
    request: AppendRequest,
    answer: oneshot::Sender<Gathered>,
}

/// Guard that counts one unanswered batch until the guard is dropped.
struct Counted<'a>(&'a AtomicUsize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Gather {
    /// Whether so many batches are unanswered that new batches are combined into multi-batch calls.
    pub(super) fn is_busy(&self) -> bool {
        self.unanswered.load(Relaxed) > MAX_SINGLE
    }

    /// Returns how long a partition should pause before its next batch, given the latency `took` of its last batch.
    ///
    /// The pause is twice the time that the last batch spent in queues. As a result, about a third of the partitions
    /// have a batch in flight at any time.
    ///
    /// The time in queues is estimated as `took` minus the lowest latency seen. The lowest latency is excluded because
    /// it comes from the network and the disks, and a pause would not reduce it.
    pub(super) fn rest_after(&self, took: Duration) -> Duration {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let fastest_us = self.fastest_us.fetch_min(took_us, Relaxed);
        if self.unanswered.load(Relaxed) <= MAX_WITHOUT_REST {
            return Duration::ZERO;
        }
        let queued = Duration::from_micros(took_us.saturating_sub(fastest_us));
        MAX_REST.min(queued.saturating_mul(2))
    }

    /// Appends one batch. Retries are safe, because the batch has a sequence number.
    pub(super) async fn append(
        self: &Arc<Self>,
        link: &Arc<Link>,
        (sequence, body): (Sequence, Bytes),
        mut earlier: Attempts,
        deadline: Instant,
    ) -> Result<u64, Failed> {
        self.unanswered.fetch_add(1, Relaxed);
        let _counted = Counted(&self.unanswered);
        let target = link.target.clone();
        let request = AppendRequest {
            target,
            sequence,
            body,
        };
        let shared = match self.is_busy() && request.body.len() <= MAX_BATCH_BYTES && !earlier.may_be_stored {
            true => tokio::time::timeout_at(deadline, self.share(link, &request))
                .await
                .unwrap_or(Gathered::Unknown),
            false => Gathered::NotDone,
        };
        let result = match shared {
            Gathered::Final(result) => result.map_err(|refusal| Failed {
                error: refusal.into(),
                is_unknown: false,
            }),
            Gathered::NotDone | Gathered::Unknown => {
                earlier.may_be_stored |= matches!(shared, Gathered::Unknown);
                append_alone(link, &request, earlier, deadline).boxed().await
            }
        };
        // A leader of 0.1.5 refuses attributes as invalid while the feature level is below 7.
        result.map_err(|failed| match failed.error {
            LogError::InvalidAppend if sequence.producer != 0 && has_attributes(&request.body) => Failed {
                error: LogError::LevelNotFinalized,
                ..failed
            },
            _ => failed,
        })
    }

    /// Makes one attempt to append the batch, in a call that it shares with other batches.
    async fn share(self: &Arc<Self>, link: &Arc<Link>, request: &AppendRequest) -> Gathered {
        let Some(leader) = link.leader().await else {
            return Gathered::NotDone;
        };
        let (answer, answered) = oneshot::channel();
        let starts = {
            let mut lanes = self.lanes();
            let lane = lanes.entry(leader).or_default();
            let link = Arc::clone(link);
            let request = request.clone();
            lane.waiting.push_back(Waiting {
                link,
                request,
                answer,
            });
            let starts = lane.calls < MAX_CALLS && lane.waiting.len() % BATCHES_PER_CALL == 1;
            lane.calls += usize::from(starts);
            starts
        };
        if starts {
            link.requester.tasks().spawn(Arc::clone(self).send_all(leader));
        }
        answered.await.unwrap_or(Gathered::Unknown)
    }

    /// Sends the waiting batches to `leader`, several per call, until no batch is left.
    async fn send_all(self: Arc<Self>, leader: NodeId) {
        while let Some(batches) = self.take(leader) {
            let tasks = batches.first().map(|first| first.link.requester.tasks());
            let mut call = Self::send(batches).boxed();
            if let (Err(_), Some(tasks)) = (timeout(SLOW_CALL_AFTER, &mut call).await, tasks) {
                tasks.spawn(call);
            }
        }
    }

    /// Takes the batches for the next call from the queue of `leader`.
    ///
    /// If the queue is empty, returns `None` and stops counting the calling task towards `MAX_CALLS`, the limit on
    /// concurrent calls to `leader`. The task must then end.
    fn take(&self, leader: NodeId) -> Option<Vec<Waiting>> {
        let mut lanes = self.lanes();
        let lane = lanes.get_mut(&leader)?;
        let mut batches = Vec::new();
        let mut bytes = 0;
        while bytes < CALL_BYTES
            && batches.len() < MAX_PIECES
            && let Some(waiting) = lane.waiting.pop_front()
        {
            if !waiting.answer.is_closed() {
                bytes += waiting.request.body.len();
                batches.push(waiting);
            }
        }
        lane.calls -= usize::from(batches.is_empty());
        Some(batches).filter(|batches| !batches.is_empty())
    }

    async fn send(batches: Vec<Waiting>) {
        let Some(link) = batches.first().map(|first| Arc::clone(&first.link)) else {
            return;
        };
        let (requests, answers): (Vec<_>, Vec<_>) =
            batches.into_iter().map(|of| (of.request, of.answer)).unzip();
        // Send all batches to the node that now leads the first batch's partition. It refuses the batches of any
        // partition that it does not lead.
        let results = match link
            .call_once::<AppendMany>(&requests, CallCtx::timeout(CALL_TIMEOUT))
            .await
        {
            Ok(results) => results,
            Err(error) if error.outcome() == Outcome::Unknown => Vec::new(),
            Err(_) => vec![Gathered::NotDone; answers.len()],
        };
        for (answer, result) in answers.into_iter().zip(results) {
            // The producer may have stopped waiting.
            let _ = answer.send(result);
        }
    }

    fn lanes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Lane>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_rests_only_if_many_batches_wait_in_queues() {
        let gather = Gather::default();
        let rest_ms = |took_ms| gather.rest_after(Duration::from_millis(took_ms)).as_millis();
        assert_eq!([60, 90].map(rest_ms), [0, 0]);
        gather.unanswered.store(MAX_WITHOUT_REST + 1, Relaxed);
        assert_eq!([60, 90, 5_000, 50].map(rest_ms), [0, 60, 100, 0]);
    }
}
