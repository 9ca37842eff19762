//! [`SharedReads`]: reads of keys that begin together share one call.
//!
//! A lone read is a call of its own, without a task. A read that begins beside another joins a *batch*. The task of a
//! batch lets every caller run that is ready, and then sends it. So no read waits for the answer to another, and callers
//! that were answered together ask together again.
//!
//! A batch is one attempt. Each read that it leaves unanswered becomes a call of its own, which has that read's deadline
//! and gets that read's error.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use rivven_transport_rpc::{CallCtx, CallError, TaskGroup, TraceContext, Transport};
use rivven_types::{NodeId, codes, internal::lock};
use tokio::{sync::oneshot, task::yield_now, time::Instant};

use crate::wire::{Query, QueryMany, WireQueries, WireQuery, WireQueryResponse};

/// Time for which a node that does not know [`QueryMany`] gets single calls. It may be upgraded meanwhile.
const OLD_NODE_PAUSE: Duration = Duration::from_secs(30);

/// Time for which a node gets single calls after it has left reads unanswered. With large values, most reads of each batch
/// would otherwise take two round trips.
const UNANSWERED_PAUSE: Duration = Duration::from_secs(1);

type Answer = Result<WireQueryResponse, CallError>;

/// Whether a query may share a call with others. One that may take long must not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Shared,
    OwnCall,
}

/// Sender of the reads of keys of one client.
#[derive(Debug)]
pub(super) struct SharedReads {
    transport: Transport,
    group: TaskGroup,
    /// Number of reads that wait for their answer.
    running: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Batches that are not sent yet. There is one task for each.
    batches: VecDeque<Batch>,
    single_calls_until: BTreeMap<NodeId, Instant>,
}

#[derive(Debug)]
struct Batch {
    node: NodeId,
    queries: WireQueries,
    callers: Vec<oneshot::Sender<Answer>>,
    /// Earliest deadline of the callers, which therefore need no timer, and the first sampled trace.
    ctx: CallCtx,
}

/// Read that counts as running until this is dropped.
struct Running<'a>(&'a AtomicUsize);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Duty to send the oldest batch. If the runtime drops its task, that batch is dropped too, so that no caller waits for ever.
struct Duty {
    reads: Arc<SharedReads>,
    has_batch: bool,
}

impl Drop for Duty {
    fn drop(&mut self) {
        if !self.has_batch {
            self.reads.take_oldest();
        }
    }
}

impl Duty {
    async fn run(mut self) {
        yield_now().await;
        self.has_batch = true;
        if let Some(batch) = self.reads.take_oldest() {
            self.reads.send(batch).await;
        }
    }
}

impl SharedReads {
    /// Creates a sender whose tasks run in `group`.
    pub(super) fn new(transport: Transport, group: TaskGroup) -> Self {
        Self {
            transport,
            group,
            running: AtomicUsize::new(0),
            state: Mutex::default(),
        }
    }

    /// Like a call of [`Query`]. The query must be cheap for the node, because others may wait behind it.
    pub(super) async fn call(self: &Arc<Self>, node: NodeId, query: &WireQuery, deadline: Instant) -> Answer {
        let is_alone = self.running.fetch_add(1, Relaxed) == 0;
        let _running = Running(&self.running);
        if !is_alone && let Some(answered) = self.join(node, query, deadline) {
            match answered.await {
                Ok(answer) => return answer,
                Err(_) if Instant::now() >= deadline => return Err(CallError::Deadline),
                Err(_unanswered) => {}
            }
        }
        // Boxed, so that the future of a read in a batch is small.
        Box::pin(
            self.transport
                .call::<Query>(node, query, CallCtx::until(deadline)),
        )
        .await
    }

    /// Adds `query` to a batch. `None` if it needs a call of its own.
    fn join(
        self: &Arc<Self>,
        node: NodeId,
        query: &WireQuery,
        deadline: Instant,
    ) -> Option<oneshot::Receiver<Answer>> {
        if query.wait.is_some() || query.body.len() > QueryMany::MAX_QUERY_BYTES {
            return None;
        }
        let trace = TraceContext::sampled();
        let (caller, answered) = oneshot::channel();
        let mut state = lock(&self.state);
        let single_calls_until = state.single_calls_until.get(&node);
        if single_calls_until.is_some_and(|until| Instant::now() < *until) {
            return None;
        }
        let has_room = |batch: &&mut Batch| {
            batch.node == node
                && batch.queries.consistency == query.consistency
                && batch.callers.len() < QueryMany::MAX_QUERIES
        };
        if let Some(batch) = state.batches.iter_mut().rev().find(has_room) {
            batch.queries.bodies.push(query.body.clone());
            batch.callers.push(caller);
            batch.ctx.deadline = batch.ctx.deadline.min(deadline);
            batch.ctx.trace = batch.ctx.trace.or(trace);
            return Some(answered);
        }
        let queries = WireQueries {
            consistency: query.consistency,
            bodies: vec![query.body.clone()],
        };
        state.batches.push_back(Batch {
            node,
            queries,
            callers: vec![caller],
            ctx: CallCtx { deadline, trace },
        });
        drop(state);
        let duty = Duty {
            reads: Arc::clone(self),
            has_batch: false,
        };
        drop(self.group.spawn(duty.run()));
        Some(answered)
    }

    fn take_oldest(&self) -> Option<Batch> {
        lock(&self.state).batches.pop_front()
    }

    fn pause_batches(&self, node: NodeId, pause: Duration) {
        let now = Instant::now();
        let mut state = lock(&self.state);
        state.single_calls_until.retain(|_, until| now < *until);
        state.single_calls_until.insert(node, now + pause);
    }

    async fn send(&self, mut batch: Batch) {
        let abandoned = async {
            for caller in &mut batch.callers {
                caller.closed().await;
            }
        };
        let answers = tokio::select! {
            biased;
            answers = self.transport.call::<QueryMany>(batch.node, &batch.queries, batch.ctx) => answers,
            // The call would delay a shutdown.
            () = abandoned => return,
        };
        // Sending fails for callers that no longer wait.
        match answers {
            Ok(answers) => {
                if answers.len() < batch.callers.len() {
                    self.pause_batches(batch.node, UNANSWERED_PAUSE);
                }
                for (caller, answer) in batch.callers.into_iter().zip(answers) {
                    drop(caller.send(Ok(answer)));
                }
            }
            Err(error) if error.code() == codes::UNKNOWN_METHOD => {
                self.pause_batches(batch.node, OLD_NODE_PAUSE)
            }
            // Other callers may have more time.
            Err(CallError::Deadline) => {}
            Err(_) if Instant::now() >= batch.ctx.deadline => {}
            Err(error) => {
                for caller in batch.callers {
                    drop(caller.send(Err(error.clone())));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;
    use futures_util::future::join_all;
    use rivven_transport_rpc::{LocalIdentity, MemoryNetwork, Router};
    use rivven_types::{BootEpoch, ClusterId, InstanceId};
    use tokio::time::sleep;

    use super::*;
    use crate::Consistency;

    const ANSWER_TIME: Duration = Duration::from_millis(100);

    /// Client of node 2, which answers each query with its body.
    struct Rig {
        reads: Arc<SharedReads>,
        /// Number of queries in each call that the node has handled.
        calls: Arc<Mutex<Vec<usize>>>,
        _node: Transport,
    }

    impl Rig {
        /// The node answers `most` queries of a batch. Without that number, it knows no batches.
        fn new(most: Option<usize>) -> Self {
            let identity = |node| LocalIdentity {
                cluster: ClusterId::from_bytes([1; 16]),
                node,
                instance: InstanceId::from_bytes([2; 16]),
                boot_epoch: BootEpoch(1),
            };
            let echo = |body| WireQueryResponse::Answer {
                applied_index: None,
                body,
            };
            let calls = Arc::<Mutex<Vec<usize>>>::default();
            let router = Router::new();
            let seen = Arc::clone(&calls);
            router.register::<Query, _, _>(move |_, query: WireQuery| {
                lock(&seen).push(1);
                async move {
                    sleep(ANSWER_TIME).await;
                    Ok(echo(query.body))
                }
            });
            if let Some(most) = most {
                let seen = Arc::clone(&calls);
                router.register::<QueryMany, _, _>(move |_, queries: WireQueries| {
                    lock(&seen).push(queries.bodies.len());
                    async move {
                        sleep(ANSWER_TIME).await;
                        Ok(queries.bodies.into_iter().take(most).map(echo).collect())
                    }
                });
            }
            let network = MemoryNetwork::new();
            let node = network.join(identity(2), router).unwrap();
            let transport = network.join(identity(1), Router::new()).unwrap();
            Self {
                reads: Arc::new(SharedReads::new(transport, TaskGroup::current())),
                calls,
                _node: node,
            }
        }

        async fn read(
            &self,
            number: usize,
            consistency: Consistency,
            within: Duration,
        ) -> Result<(), CallError> {
            let query = WireQuery {
                consistency,
                wait: None,
                body: Bytes::from(number.to_string()),
            };
            let answer = self.reads.call(2, &query, Instant::now() + within).await?;
            assert_matches!(answer, WireQueryResponse::Answer { body, .. } if body == query.body);
            Ok(())
        }

        /// Begins these reads together. Returns the sorted sizes of their calls.
        async fn calls_of(&self, reads: &[Consistency]) -> Vec<usize> {
            let reads = reads.iter().enumerate();
            let reads = reads.map(|(number, how)| self.read(number, *how, Duration::from_secs(5)));
            // The budget of one task would otherwise let the batch leave before the last reads begin.
            let results = tokio::task::unconstrained(join_all(reads)).await;
            results.into_iter().for_each(Result::unwrap);
            let mut calls = std::mem::take(&mut *lock(&self.calls));
            calls.sort_unstable();
            calls
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_begin_beside_another_share_calls_by_consistency_up_to_the_limit() {
        use Consistency::{Linearizable, Stale};

        let rig = Rig::new(Some(usize::MAX));
        assert_eq!(rig.calls_of(&[Stale]).await, [1]);
        let mixed = [Stale, Stale, Linearizable, Stale, Linearizable, Stale];
        assert_eq!(rig.calls_of(&mixed).await, [1, 2, 3]);
        let many = [Stale; QueryMany::MAX_QUERIES + 3];
        assert_eq!(rig.calls_of(&many).await, [1, 2, QueryMany::MAX_QUERIES]);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_a_batch_leaves_unanswered_get_calls_of_their_own_and_so_do_the_next() {
        let rig = Rig::new(Some(2));
        assert_eq!(rig.calls_of(&[Consistency::Stale; 5]).await, [1, 1, 1, 4]);
        assert_eq!(rig.calls_of(&[Consistency::Stale; 3]).await, [1, 1, 1]);
        sleep(UNANSWERED_PAUSE).await;
        assert_eq!(rig.calls_of(&[Consistency::Stale; 3]).await, [1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_knows_no_batches_gets_single_calls() {
        let rig = Rig::new(None);
        assert_eq!(rig.calls_of(&[Consistency::Stale; 3]).await, [1, 1, 1]);
        assert!(lock(&rig.reads.state).single_calls_until.contains_key(&2));
        assert_eq!(rig.calls_of(&[Consistency::Stale; 3]).await, [1, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_read_of_a_batch_keeps_its_own_deadline() {
        let rig = Rig::new(Some(usize::MAX));
        let read = |number, within| rig.read(number, Consistency::Stale, within);
        let long = 10 * ANSWER_TIME;
        let results = join_all([read(0, long), read(1, long), read(2, ANSWER_TIME / 2)]).await;
        assert_matches!(results.as_slice(), [Ok(()), Ok(()), Err(CallError::Deadline)]);
    }
}
