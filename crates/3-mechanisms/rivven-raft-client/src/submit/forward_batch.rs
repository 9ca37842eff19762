//! Forwards proposals to a remote leader in batches. The first proposal is sent at once; those that arrive before
//! its reply share the next message. Only on a long link does a timer send them before that reply.
//!
//! A sender is a task, so that proposals which begin together share its first message. Once several have each been alone,
//! a caller sends its own, without a task or a timer. No proposal waits for that caller, whose future may not be polled.
//!
//! Bulk proposals have messages of their own, and only as many are in flight as the leader answers in a moment.
//! Renewals have messages of their own too, so that they wait for no other proposal.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::wire::{HeldReply, ProposeMany, ProposeResponse, RelayProposals, WireProposal};
use rivven_transport_rpc::{CallCtx, CallError, FlowControl, PeerStatus, TaskGroup, TraceContext, Transport};
use rivven_types::NodeId;
use tokio::{
    sync::oneshot,
    task::yield_now,
    time::{Instant, sleep, timeout_at},
};

use super::{BATCH_BYTES, PROPOSAL_OVERHEAD_BYTES};
use crate::submit::{proposal::Proposal, unless_replaced};

/// Maximum number of messages in flight to one leader.
///
/// As with Nagle's algorithm (RFC 896), a further message is sent before the reply only if it is full. Each message
/// costs the leader and its followers a round of wake-ups and an fsync, so waiting proposals are better sent
/// together. The busier the leader, the larger the messages.
const MAX_SENDERS: usize = 4;

/// Number of consecutive lone proposals after which a caller sends its own.
const LONE_PROPOSALS: u32 = 8;

/// Round trip from which waiting for a reply costs more than a further message.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(20);

/// Messages per round trip on such a link.
const MESSAGES_PER_ROUND_TRIP: u32 = 8;

/// Maximum number of messages in flight on such a link. A reply takes two round trips if the followers are as far.
const MAX_TIMED_SENDERS: usize = 24;

/// Rate in bytes per second from which a link carries [`MAX_SENDERS`] full messages in a moment.
const FAST_LINK: u64 = 16_000_000;

/// Latency of the leader up to which bulk proposals on such a link are not held back here. The leader has its own limit.
const SLOWEST_LEADER: Duration = Duration::from_secs(4);

impl From<&Proposal> for WireProposal {
    fn from(proposal: &Proposal) -> Self {
        Self {
            namespace: proposal.namespace,
            body: proposal.body.clone(),
        }
    }
}

/// Result of forwarding a proposal.
type Forwarded = Result<ProposeResponse, CallError>;

/// Forwards proposals to leaders. The callers limit the number and the bytes of waiting proposals.
#[derive(Debug)]
pub struct BatchForwarder {
    transport: Transport,
    group: TaskGroup,
    queues: Mutex<BTreeMap<Destination, PeerQueue>>,
    /// Bulk proposals in flight.
    flow: FlowControl,
    /// Whether the receivers are followers, which pass the proposals on.
    is_relayed: bool,
    /// Proposals since two have last overlapped. It is 0 while a caller sends its own.
    lone_proposals: AtomicU32,
}

/// Receiver and kind of the proposals that share messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    node: NodeId,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Renewal,
    Ordinary,
    Bulk,
}

/// Proposals waiting for one node.
#[derive(Debug, Default)]
struct PeerQueue {
    waiting: VecDeque<QueuedProposal>,
    /// Total size of `waiting`.
    bytes: usize,
    senders: usize,
    /// Round trip when the last batch was taken.
    round_trip: Duration,
    /// Whether a sender waits for its timer.
    is_timed: bool,
    last: u64,
}

#[derive(Debug)]
struct QueuedProposal {
    number: u64,
    proposal: WireProposal,
    deadline: Instant,
    answer: oneshot::Sender<Forwarded>,
    /// Trace context of the proposer.
    trace: Option<TraceContext>,
}

impl QueuedProposal {
    const fn bytes(&self) -> usize {
        self.proposal.body.len() + PROPOSAL_OVERHEAD_BYTES
    }
}

impl PeerQueue {
    fn push(&mut self, queued: QueuedProposal) {
        self.bytes = self.bytes.saturating_add(queued.bytes());
        self.waiting.push_back(queued);
    }

    /// Returns whether to start another sender now, instead of waiting for the replies to messages in flight.
    fn is_due(&self) -> bool {
        self.senders == 0 || (self.is_full() && self.senders < MAX_SENDERS)
    }

    /// Delay of a further sender on a long link, if one is to be started.
    fn timer(&self) -> Option<Duration> {
        let is_due = self.round_trip >= LONG_ROUND_TRIP && !self.is_timed && self.senders < MAX_TIMED_SENDERS;
        is_due.then(|| self.round_trip / MESSAGES_PER_ROUND_TRIP)
    }

    fn is_full(&self) -> bool {
        self.waiting.len() >= ProposeMany::MAX_PROPOSALS || self.bytes >= BATCH_BYTES
    }

    /// Next batch for a sender that has finished its previous one; `None` ends the sender.
    fn next(&mut self) -> Option<Vec<QueuedProposal>> {
        if !self.waiting.is_empty() && (self.senders == 1 || self.is_full()) {
            return Some(self.take());
        }
        self.senders -= 1;
        None
    }

    /// Removes the next batch from the queue, in order and within the limits of a message.
    fn take(&mut self) -> Vec<QueuedProposal> {
        let mut count = 0;
        let mut bytes = 0_usize;
        for queued in self.waiting.iter().take(ProposeMany::MAX_PROPOSALS) {
            let with = bytes.saturating_add(queued.bytes());
            if count > 0 && with > BATCH_BYTES {
                break;
            }
            (count, bytes) = (count + 1, with);
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        self.waiting.drain(..count).collect()
    }

    /// Removes a proposal that is still waiting. Returns whether it was there.
    fn withdraw(&mut self, number: u64) -> bool {
        let Some(at) = self.waiting.iter().position(|queued| queued.number == number) else {
            return false;
        };
        let withdrawn = self.waiting.remove(at);
        let bytes = withdrawn.map_or(0, |queued| queued.bytes());
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }
}

impl BatchForwarder {
    /// Creates a forwarder whose tasks run in `group`.
    pub fn new(transport: Transport, group: TaskGroup) -> Self {
        Self {
            transport,
            group,
            queues: Mutex::default(),
            flow: FlowControl::default(),
            is_relayed: false,
            lone_proposals: AtomicU32::new(0),
        }
    }

    /// Forwarder of a client that cannot reach the leader.
    pub(crate) const fn through_followers(mut self) -> Self {
        self.is_relayed = true;
        self
    }

    /// Number of bulk proposals that wait for their turn.
    pub fn held_back(&self) -> usize {
        self.flow.waiting()
    }

    /// Forwards proposals to `node` and returns the response to each, or the error of the call. `None` if `replaced`
    /// completes while they may be on their way. A single proposal shares a message with those of other callers.
    ///
    /// Cancel safety: if the future is dropped, the outcomes are unknown.
    pub async fn forward(
        self: &Arc<Self>,
        node: NodeId,
        proposals: &[Proposal],
        deadline: Instant,
        replaced: impl Future<Output = ()>,
    ) -> Option<Result<Vec<ProposeResponse>, CallError>> {
        let mut replaced = pin!(replaced);
        let mut permit = None;
        let not_sent = |response| Some(Ok(vec![response; proposals.len()]));
        if let Some(bulk) = Proposal::bulk(proposals) {
            let link = self.transport.link(node);
            let thin = link.filter(|link| link.bytes_per_second.is_some_and(|rate| rate < FAST_LINK));
            // The leader needs another round trip to its followers.
            let latency = thin.map_or(SLOWEST_LEADER, |link| link.round_trip * 4);
            let admitted = Box::pin(bulk.admit(&self.flow, self.transport.local().node, latency, deadline));
            match unless_replaced(admitted, &mut replaced).await {
                None => return not_sent(ProposeResponse::NotLeader { leader: None }),
                Some(None) => return not_sent(ProposeResponse::Overloaded),
                Some(admitted) => permit = admitted,
            }
        }
        let kind = match permit {
            Some(_) => Kind::Bulk,
            None if Proposal::are_renewals(proposals) => Kind::Renewal,
            None => Kind::Ordinary,
        };
        // Pinned here, because an argument of an `async fn` takes its size twice.
        let sent = pin!(self.exchange(Destination { node, kind }, proposals, deadline));
        let responses = unless_replaced(sent, replaced).await?;
        if let (Some(permit), Ok([ProposeResponse::Done { .. }, ..])) = (permit, responses.as_deref()) {
            permit.complete();
        }
        Some(responses)
    }

    async fn exchange(
        self: &Arc<Self>,
        to: Destination,
        proposals: &[Proposal],
        deadline: Instant,
    ) -> Result<Vec<ProposeResponse>, CallError> {
        let mut responses = if let [proposal] = proposals {
            vec![self.forward_one(to, proposal.into(), deadline).await?]
        } else {
            let proposals: Vec<WireProposal> = proposals.iter().map(Into::into).collect();
            Box::pin(self.send(to.node, proposals, CallCtx::until(deadline))).await?
        };
        for response in &mut responses {
            if let ProposeResponse::Held { ticket } = *response {
                *response = Box::pin(self.fetch_held(to.node, ticket, deadline)).await;
            }
        }
        Ok(responses)
    }

    async fn forward_one(
        self: &Arc<Self>,
        to: Destination,
        proposal: WireProposal,
        deadline: Instant,
    ) -> Forwarded {
        let is_lone = self
            .lone_proposals
            .compare_exchange(LONE_PROPOSALS, 0, Relaxed, Relaxed)
            .is_ok();
        if is_lone && self.queues().is_empty() && !self.group.is_aborted() {
            let trace = TraceContext::sampled();
            // Boxed, because the call would double the future of a proposal that only waits in the queue.
            let responses = Box::pin(self.send(to.node, vec![proposal], CallCtx { deadline, trace })).await;
            // A proposal that has arrived meanwhile has begun the count again.
            let _ = self
                .lone_proposals
                .compare_exchange(0, LONE_PROPOSALS, Relaxed, Relaxed);
            return Ok(responses?.swap_remove(0));
        }
        let (answer, answered) = oneshot::channel();
        let number = self.accept(to, proposal, deadline, answer);
        match timeout_at(deadline, answered).await {
            Ok(Ok(forwarded)) => forwarded,
            Ok(Err(_ended)) => Err(CallError::MaybeExecuted {
                node: to.node,
                cause: "the proposer was stopped".into(),
            }),
            Err(_) if self.withdraw(to, number) => Err(CallError::NotSent {
                cause: "the deadline passed before the proposal was sent".into(),
            }),
            Err(_) => Err(CallError::Deadline),
        }
    }

    /// Queues a proposal, and starts a sender for it if one is due.
    fn accept(
        self: &Arc<Self>,
        to: Destination,
        proposal: WireProposal,
        deadline: Instant,
        answer: oneshot::Sender<Forwarded>,
    ) -> u64 {
        let mut queues = self.queues();
        let earlier = if queues.is_empty() {
            self.lone_proposals.load(Relaxed)
        } else {
            0
        };
        self.lone_proposals
            .store(LONE_PROPOSALS.min(earlier + 1), Relaxed);
        let queue = queues.entry(to).or_default();
        queue.last = queue.last.wrapping_add(1);
        let number = queue.last;
        queue.push(QueuedProposal {
            number,
            proposal,
            deadline,
            answer,
            trace: TraceContext::sampled(),
        });
        if queue.is_due() {
            queue.senders += 1;
            drop(self.group.spawn(Arc::clone(self).run_sender(to)));
        } else if let Some(delay) = queue.timer() {
            (queue.senders, queue.is_timed) = (queue.senders + 1, true);
            drop(self.group.spawn(Arc::clone(self).run_timed_sender(to, delay)));
        }
        number
    }

    /// Removes a proposal that no sender has taken yet. Returns whether it was there.
    fn withdraw(&self, to: Destination, number: u64) -> bool {
        self.queues()
            .get_mut(&to)
            .is_some_and(|queue| queue.withdraw(number))
    }

    /// Sends batch after batch until the queue is empty, or another sender handles the rest.
    async fn run_sender(self: Arc<Self>, to: Destination) {
        while let Some(batch) = self.next(to) {
            let is_shared = batch.len() > 1;
            self.deliver(to.node, batch).await;
            // Callers that propose again at once join those that wait. They would otherwise form two groups for ever,
            // each of which waits for the other's reply.
            if is_shared
                || self
                    .queues()
                    .get(&to)
                    .is_some_and(|queue| !queue.waiting.is_empty())
            {
                yield_now().await;
            }
        }
    }

    /// Sends the proposals that wait after `delay`, and continues as any sender.
    async fn run_timed_sender(self: Arc<Self>, to: Destination, delay: Duration) {
        sleep(delay).await;
        let batch = self.queues().get_mut(&to).map(|queue| {
            queue.is_timed = false;
            queue.take()
        });
        if let Some(batch) = batch.filter(|batch| !batch.is_empty()) {
            self.deliver(to.node, batch).await;
        }
        self.run_sender(to).await;
    }

    /// Next batch; `None` ends the sender.
    fn next(&self, to: Destination) -> Option<Vec<QueuedProposal>> {
        let link = self.transport.link(to.node);
        let mut queues = self.queues();
        let queue = queues.get_mut(&to)?;
        queue.round_trip = link.map_or(Duration::ZERO, |link| link.round_trip);
        let batch = queue.next();
        if queue.senders == 0 {
            queues.remove(&to);
        }
        batch
    }

    async fn deliver(&self, to: NodeId, batch: Vec<QueuedProposal>) {
        let mut answers = Vec::with_capacity(batch.len());
        let mut proposals = Vec::with_capacity(batch.len());
        let mut deadline = Instant::now();
        let mut trace = None;
        // Proposals whose caller no longer waits are not sent.
        for queued in batch.into_iter().filter(|queued| !queued.answer.is_closed()) {
            deadline = deadline.max(queued.deadline);
            // A call has only one parent trace.
            trace = trace.or(queued.trace);
            answers.push(queued.answer);
            proposals.push(queued.proposal);
        }
        if proposals.is_empty() {
            return;
        }
        let ctx = CallCtx { deadline, trace };
        let abandoned = async {
            for answer in &mut answers {
                answer.closed().await;
            }
        };
        let sent = tokio::select! {
            biased;
            sent = self.send(to, proposals, ctx) => sent,
            // The call would delay later messages, and a shutdown.
            () = abandoned => return,
        };
        // Sending an answer fails for callers that no longer wait.
        match sent {
            Ok(outcomes) => {
                for (answer, outcome) in answers.into_iter().zip(outcomes) {
                    drop(answer.send(Ok(outcome)));
                }
            }
            Err(error) => {
                for answer in answers {
                    drop(answer.send(Err(error.clone())));
                }
            }
        }
    }

    /// Sends one message, and returns the response to each proposal.
    async fn send(
        &self,
        to: NodeId,
        proposals: Vec<WireProposal>,
        ctx: CallCtx,
    ) -> Result<Vec<ProposeResponse>, CallError> {
        // Proposals that have waited behind a message whose connection failed are free to take another way.
        if self.transport.status(to) == PeerStatus::Down {
            let cause = "the connection was lost".into();
            return Err(CallError::Unreachable { node: to, cause });
        }
        let responses = if self.is_relayed {
            self.transport.call::<RelayProposals>(to, &proposals, ctx).await?
        } else {
            self.transport.call::<ProposeMany>(to, &proposals, ctx).await?
        };
        if responses.len() == proposals.len() {
            return Ok(responses);
        }
        Err(CallError::MaybeExecuted {
            node: to,
            cause: "the leader did not answer every proposal".into(),
        })
    }

    /// Fetches a reply that did not fit into the response message.
    async fn fetch_held(&self, from: NodeId, ticket: u64, deadline: Instant) -> ProposeResponse {
        let ctx = CallCtx::until(deadline);
        let cause = match self.transport.call::<HeldReply>(from, &ticket, ctx).await {
            Ok(Some(reply)) => return ProposeResponse::Done { reply },
            Ok(None) => "the leader no longer keeps it".to_owned(),
            Err(error) => error.to_string(),
        };
        ProposeResponse::Unknown {
            cause: format!("the command was applied, but its response was lost: {cause}"),
        }
    }

    fn queues(&self) -> MutexGuard<'_, BTreeMap<Destination, PeerQueue>> {
        // No critical section can leave the queues inconsistent.
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
