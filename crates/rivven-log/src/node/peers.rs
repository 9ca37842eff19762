//! Calls of leaders to their followers. The partitions of one node share calls, and no task exists while none is due.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rivven_cluster::{
    NodeId,
    transport::{CallCtx, Method},
};
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::{
    metrics::CATCH_UP_BYTES,
    pace::CopyThrottle,
    state::{Due, Leading, Node, Queues},
};
use crate::{
    Batch,
    protocol::{Answer, Content, Order, Storage},
    wire::{Addressed, CatchUp, MAX_PIECES, MAX_READ_BYTES, Replicate},
};

/// Maximum number of calls of [`Replicate`] in flight to one node. Pieces that become due meanwhile share the next.
const MAX_LIVE_CALLS: usize = 4;

/// Size from which a call of [`Replicate`] takes no further piece, and the largest size of one piece.
const LIVE_BYTES: usize = 2 << 20;

/// Maximum number of calls of [`CatchUp`] in flight to one node, each with one piece of at most [`Batch::MAX_BYTES`].
/// Pieces that appends wait for have as many of their own.
const MAX_CATCH_UP_CALLS: usize = 8;

/// Timeout of a call on an idle line. A follower gets no other piece meanwhile, so a lost call must end soon.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Further time for each byte that this node has in flight, which suits a line of 40 kbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(200);

/// Longest timeouts of the two calls.
const LIVE_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(2);

/// Queues a follower for its next piece.
pub(super) fn send(node: &Arc<Node>, due: Due) {
    queue_live(node, due.to.node, |queue| queue.push_back(due));
}

/// Queues the followers of one write round, so that their pieces share one call to each node.
///
/// If they were queued one by one, the first few would each start a call of their own. The others would then wait for
/// those calls, and the followers would sync more often.
pub(super) fn send_together(node: &Arc<Node>, mut due: Vec<Due>) {
    while let Some(peer) = due.first().map(|due| due.to.node) {
        let of_peer = due.extract_if(.., |due| due.to.node == peer);
        queue_live(node, peer, |queue| queue.extend(of_peer));
    }
}

/// Lets `push` add to the queue of `peer`, and starts one further task for that queue if the limit allows it.
fn queue_live(node: &Arc<Node>, peer: NodeId, push: impl FnOnce(&mut VecDeque<Due>)) {
    if enqueue(&node.live, peer, MAX_LIVE_CALLS, push) {
        node.tasks
            .spawn_essential("records-send", send_live(Arc::clone(node), peer));
    }
}

/// Sends the pieces for `peer` that are in memory, until none is due. Passes the others on to [`send_stored`].
async fn send_live(node: Arc<Node>, peer: NodeId) {
    let mut sent = Vec::new();
    let mut pieces = Vec::new();
    let mut bytes = 0;
    loop {
        let has_room = bytes < LIVE_BYTES && pieces.len() < MAX_PIECES;
        if has_room && let Some(due) = dequeue(&node.live, peer, pieces.is_empty()) {
            if let Some(piece) = live_piece(&node, &due) {
                bytes += piece.piece.content.size();
                sent.push((due, piece.piece.serial));
                pieces.push(piece);
            }
            continue;
        }
        if pieces.is_empty() {
            return;
        }
        if !has_room {
            // The rest of a large round must not wait for the answer to this call.
            queue_live(&node, peer, |_| ());
        }
        let answers = call::<Replicate>(&node, peer, (&pieces, bytes), LIVE_TIMEOUT).await;
        let mut answers = answers.unwrap_or_default().into_iter();
        for (due, serial) in sent.drain(..) {
            answered(&node, &due, serial, answers.next().unwrap_or(Answer::Refused));
        }
        (pieces, bytes) = (Vec::new(), 0);
    }
}

/// Piece for a follower, if its leader goes on and has the piece in memory.
fn live_piece(node: &Arc<Node>, due: &Due) -> Option<Addressed> {
    let piece = |leading: &mut Leading| {
        let serial = node.serial.fetch_add(1, Ordering::Relaxed);
        let (order, has_batches) = leading.core.order(due.to, serial)?;
        let content = order.after.and_then(|after| {
            let batches = match has_batches {
                true => leading.recent(after.offset, LIVE_BYTES)?,
                false => Vec::new(),
            };
            if let Some(last) = batches.last() {
                leading.core.stream(due.to, last.end());
            }
            Some(Content::Batches { after, batches })
        });
        if content.is_none() {
            queue_stored(node, due, order, leading.core.awaits(due.to));
        }
        Some(address(due, order, content?))
    };
    due.replica.leading(due.epoch, piece)?
}

/// Queues a piece that has to be read from the disk. It goes first if appends wait for it.
fn queue_stored(node: &Arc<Node>, due: &Due, order: Order, is_awaited: bool) {
    let replica = Arc::clone(&due.replica);
    let peer = due.to.node;
    let work = (Due { replica, ..*due }, order);
    if enqueue(
        stored_queues(node, is_awaited),
        peer,
        MAX_CATCH_UP_CALLS,
        |queue| queue.push_back(work),
    ) {
        node.tasks
            .spawn_essential("records-send", send_stored(Arc::clone(node), peer, is_awaited));
    }
}

const fn stored_queues(node: &Node, is_awaited: bool) -> &Queues<(Due, Order)> {
    if is_awaited {
        &node.awaited
    } else {
        &node.catching_up
    }
}

/// Reads and sends pieces for `peer`, until none is due.
async fn send_stored(node: Arc<Node>, peer: NodeId, is_awaited: bool) {
    while let Some((due, order)) = dequeue(stored_queues(&node, is_awaited), peer, true) {
        let is_urgent =
            |leading: &mut Leading| leading.core.awaits(due.to) || leading.status.borrow().are_too_few;
        let is_throttled = !is_awaited && due.replica.leading(due.epoch, is_urgent) == Some(false);
        let max_bytes = match is_throttled {
            true => CopyThrottle::piece_bytes(node.copy_bytes_per_second()).min(MAX_READ_BYTES),
            false => MAX_READ_BYTES,
        };
        let mut answer = Answer::Refused;
        if let Some(content) = stored_content(&node, &due, order, max_bytes).await {
            metrics::counter!(CATCH_UP_BYTES).increment(content.size() as u64);
            if is_throttled {
                node.pace
                    .copies
                    .admit(content.size(), || node.copy_bytes_per_second())
                    .await;
            }
            let bytes = match content {
                Content::Batches { .. } => content.size(),
                // Its producers can fill most of a message.
                Content::Restart(_) => Batch::MAX_BYTES,
            };
            let piece = address(&due, order, content);
            let called = call::<CatchUp>(&node, peer, (&piece, bytes), CATCH_UP_TIMEOUT);
            answer = called.await.unwrap_or(answer);
        }
        answered(&node, &due, order.serial, answer);
    }
}

/// Calls a follower with a request of `bytes`. Returns `None` if that fails.
async fn call<M: Method>(
    node: &Node,
    peer: NodeId,
    (request, bytes): (&M::Request, usize),
    longest: Duration,
) -> Option<M::Response> {
    let in_flight = node.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed) + bytes;
    let needed = TIME_PER_BYTE * u32::try_from(in_flight).unwrap_or(u32::MAX);
    let ctx = CallCtx::timeout(longest.min(MIN_TIMEOUT.max(2 * node.options.lag_limit) + needed));
    let response = node.cluster.call::<M>(peer, request, ctx).await;
    node.bytes_in_flight.fetch_sub(bytes, Ordering::Relaxed);
    response.ok()
}

async fn stored_content(node: &Arc<Node>, due: &Due, order: Order, max_bytes: usize) -> Option<Content> {
    let epoch = due.epoch;
    due.replica.leading(epoch, |_| ())?;
    let offset = order.after.map_or(0, |after| after.offset);
    let read = node.read(&due.replica, offset, move |storage| {
        // A later leader may have changed the log.
        if !storage.is_in(epoch) {
            return Ok(None);
        }
        let Some(after) = order.after else {
            return Ok(Some(storage.beginning()));
        };
        let mut batches = storage.read(after.offset, max_bytes)?;
        if let Some(lost) = batches.first().filter(|batch| batch.is_placeholder()) {
            // The follower may have the first of these records.
            batches = storage
                .placeholder(after.offset..lost.end())
                .into_iter()
                .collect();
        }
        let is_found = batches.first().map(Batch::offset) == Some(after.offset);
        Ok(is_found.then_some(Content::Batches { after, batches }))
    });
    let hole = match read.await? {
        Ok(content) => return content,
        Err(hole) => node.is_accepted(due.replica.key, &hole).then_some(hole.offsets)?,
    };
    let after = order.after?;
    let lost = offset..hole.end;
    let placeholder = move |storage: &Storage| storage.placeholder(lost).filter(|_| storage.is_in(epoch));
    let batches = vec![node.inspect(&due.replica, placeholder).await??];
    Some(Content::Batches { after, batches })
}

fn address(due: &Due, order: Order, content: Content) -> Addressed {
    Addressed {
        replica: due.replica.key,
        to: due.to,
        version: order.version,
        piece: order.with(content),
    }
}

fn answered(node: &Arc<Node>, due: &Due, serial: u64, answer: Answer) {
    due.replica.leading(due.epoch, |leading| {
        leading
            .core
            .handle_answer(Instant::now(), (due.to, serial), answer);
        leading.settle(node, &due.replica);
    });
}

/// Adds work for `peer`. Returns whether the caller has to start a further task for it.
fn enqueue<T>(
    queues: &Queues<T>,
    peer: NodeId,
    max_tasks: usize,
    push: impl FnOnce(&mut VecDeque<T>),
) -> bool {
    let mut queues = lock(queues);
    let queue = queues.entry(peer).or_default();
    push(&mut queue.work);
    let starts = queue.tasks < max_tasks;
    queue.tasks += usize::from(starts);
    starts
}

/// Takes work for `peer`. If there is none and `may_end`, the task of the caller no longer counts.
fn dequeue<T>(queues: &Queues<T>, peer: NodeId, may_end: bool) -> Option<T> {
    let mut queues = lock(queues);
    let queue = queues.get_mut(&peer)?;
    let work = queue.work.pop_front();
    queue.tasks -= usize::from(work.is_none() && may_end);
    if queue.tasks == 0 && queue.work.is_empty() {
        queues.remove(&peer);
    }
    work
}
