//! Handles appends from clients on the leader of a partition.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{
    Lapsed, Outcome,
    identity::Rights,
    transport::{CallError, Rejection},
};
use rivven_types::internal::lock;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use super::led::{Led, Stop};
use crate::{
    batch::MAX_BODY_BYTES,
    error::Refusal,
    node::{
        arrivals::Arrival,
        rounds,
        state::{Leading, Node, Permits, Queued, Replica, Resignation},
    },
    protocol::{Accepted, Proposal},
    record::count_records,
    wire::{AppendRequest, Gathered, MAX_PIECES, SingleAppend},
};

/// Minimum time between two resignations of a leader because its disk is full. Without this limit, the leadership would
/// rotate endlessly when all disks are full.
const RESIGNATION_INTERVAL: Duration = Duration::from_mins(1);

/// While a leader resigns because its disk is full, it tells clients to retry at the next leader. After this time, it
/// reports the full disk to clients instead. The limit is needed because a resignation requires a quorum and may never
/// complete.
const RESIGNATION_TIME: Duration = Duration::from_secs(5);

/// Bytes that are added to the size of each append when it is counted against the limits on uncommitted bytes. This
/// overhead also bounds the number of small appends in flight.
const APPEND_OVERHEAD: usize = 512;

/// Appends of at least this size are throttled: they wait while the followers are still busy with earlier appends.
pub(super) const LARGE_APPEND_BYTES: usize = 4 << 10;

/// A batch that arrives out of order waits at most this long for the earlier batches of its producer.
const REORDER_TIMEOUT: Duration = Duration::from_millis(500);

/// Minimum time that a call with many appends waits for the remaining appends, once the first append has finished. If
/// an append is still running when the wait ends, the call reports its outcome as unknown.
const MIN_GATHER_TIMEOUT: Duration = Duration::from_millis(250);

/// Runs many appends concurrently. If one partition is much slower than the others, its result is reported as unknown,
/// so that it does not delay the other results.
pub(super) async fn append_many(
    node: &Arc<Node>,
    rights: &Rights,
    requests: Vec<AppendRequest>,
) -> Vec<Gathered> {
    let began = Instant::now();
    let mut results = vec![Gathered::Unknown; requests.len().min(MAX_PIECES)];
    let appends = results.iter_mut().zip(requests).map(|(slot, request)| {
        granted_append(node, rights, request).map(|result| {
            *slot = match result {
                Ok(offset) => Gathered::Final(Ok(offset)),
                Err(Stop::Refused(Refusal::OutOfSequence { expected: 0 })) => Gathered::NotDone,
                Err(Stop::Refused(refusal)) => Gathered::Final(Err(refusal)),
                Err(Stop::Rejected(rejection)) => match CallError::Rejected(rejection).outcome() {
                    Outcome::Unknown => Gathered::Unknown,
                    _ => Gathered::NotDone,
                },
            }
        })
    });
    let mut appends: FuturesUnordered<_> = appends.collect();
    appends.next().await;
    let _ = timeout(MIN_GATHER_TIMEOUT.max(2 * began.elapsed()), appends.count()).await;
    results
}

async fn granted_append(node: &Arc<Node>, rights: &Rights, request: AppendRequest) -> Result<u64, Stop> {
    request.target.check_grant(rights, true)?;
    paced_append(node, request, Call::Shared).await
}

pub(super) async fn single_append(node: &Arc<Node>, request: SingleAppend) -> Result<u64, Stop> {
    let SingleAppend {
        append,
        repeat_age_ms,
    } = request;
    paced_append(node, append, Call::Single { repeat_age_ms }).await
}

/// Kind of call in which a batch has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Single {
        repeat_age_ms: Option<u64>,
    },
    /// Call that carries the batches of many appends.
    ///
    /// If a batch is not its producer's first, and the leader does not know the producer, the leader rejects the batch
    /// at once. The client then retries the batch in a single-append call, in which the leader waits for the producer's
    /// earlier batches.
    ///
    /// A shared call cannot wait for those batches, because it is answered before the wait would end. The batch's
    /// outcome would then be reported as unknown, even if the leader had merely forgotten an idle producer.
    Shared,
}

/// Result of one attempt to append a batch to its partition.
enum Attempt {
    Committed(u64),
    /// The batch does not have the next sequence number of its producer. Nothing was written.
    OutOfSequence {
        expected: u64,
        /// Notified at each later write to the partition.
        written: watch::Receiver<()>,
    },
}

/// Appends a batch after the earlier batches of its producer. Throttles a large batch to the speed of the followers.
async fn paced_append(node: &Arc<Node>, request: AppendRequest, call: Call) -> Result<u64, Stop> {
    let AppendRequest {
        target,
        sequence,
        body,
    } = request;
    let mut led = Led::find(node, &target)?;
    let is_valid = sequence.producer != 0 && body.len() <= MAX_BODY_BYTES;
    let count = count_records(&body)
        .filter(|_| is_valid)
        .ok_or(Refusal::InvalidAppend)?;
    let proposal = Proposal {
        sequence,
        count,
        body,
        repeat_age_ms: match call {
            Call::Single { repeat_age_ms } => repeat_age_ms,
            Call::Shared => None,
        },
    };
    let waits_until = Instant::now() + REORDER_TIMEOUT;
    let mut arrival = node.arrivals.add(led.replica.key, sequence);
    loop {
        arrival.wait_for_earlier().await;
        let is_last_attempt = Instant::now() >= waits_until;
        let attempt = attempt(node, &mut led, proposal.clone(), arrival);
        let attempt = match proposal.body.len() {
            ..LARGE_APPEND_BYTES => attempt.await?,
            bytes => {
                let is_committed = |attempt: &Attempt| matches!(attempt, Attempt::Committed(_));
                paced(node, bytes, Box::pin(attempt), is_committed).await?
            }
        };
        match attempt {
            Attempt::Committed(offset) => return Ok(offset),
            Attempt::OutOfSequence { expected, .. } if is_last_attempt || expected >= sequence.number => {
                return Err(Refusal::OutOfSequence { expected }.into());
            }
            Attempt::OutOfSequence { expected: 0, .. } if call == Call::Shared => {
                return Err(Refusal::OutOfSequence { expected: 0 }.into());
            }
            // The batch has arrived before an earlier batch of its producer. It waits without holding a flow-control
            // permit, so that the earlier batch can get a permit.
            Attempt::OutOfSequence { mut written, .. } => {
                arrival = node.arrivals.add(led.replica.key, sequence);
                let _ = timeout_at(waits_until, written.changed()).await;
            }
        }
    }
}

/// Throttles large appends to the rate at which the node commits them. Otherwise an append could take so long to
/// replicate that a healthy follower drops out of the in-sync set.
pub(super) async fn paced<T>(
    node: &Node,
    bytes: usize,
    mut attempt: impl Future<Output = Result<T, Stop>> + Unpin,
    is_committed: fn(&T) -> bool,
) -> Result<T, Stop> {
    let mut stuck = node.stuck.subscribe();
    let is_recent = |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < node.options.lag_limit);
    let permit = tokio::select! {
        biased;
        // If an append has recently waited for the whole lag limit, a follower is probably stuck. Bypass the throttle
        // then. A partition detects the stuck follower only after one of its own appends has waited that long. With the
        // throttle, the partitions would go through this wait one after the other. Without it, they all wait at the
        // same time.
        _ = stuck.wait_for(is_recent) => None,
        permit = node.pace.admit(bytes) => Some(permit),
    };
    let Some(permit) = permit else {
        return attempt.await;
    };
    let Ok(result) = timeout(node.pace.lag_limit(Instant::now()), &mut attempt).await else {
        node.stuck.send_replace(Some(Instant::now()));
        drop(permit);
        return attempt.await;
    };
    if result.as_ref().is_ok_and(is_committed) {
        node.pace.complete(permit);
    }
    result
}

/// Makes one attempt to append the batch in `proposal`: queues it for writing, and waits until it is committed. Drops
/// `arrival` as soon as the batch is queued, which lets the producer's next batch proceed.
async fn attempt(
    node: &Arc<Node>,
    led: &mut Led,
    proposal: Proposal,
    arrival: Arrival<'_>,
) -> Result<Attempt, Stop> {
    let count = proposal.count;
    let (accepted, written) = queue(node, led, proposal).await?;
    drop(arrival);
    // From here on the records may be in the log, so a failure has an unknown outcome.
    let offset = match accepted.await.map_err(|_| unknown(Lapsed::Superseded))? {
        Accepted::At(offset) => offset,
        Accepted::Forgotten => return Err(Refusal::ProducerForgotten.into()),
        Accepted::DiskFull => return Err(give_way(node, led)),
        Accepted::OutOfSequence { expected } => return Ok(Attempt::OutOfSequence { expected, written }),
    };
    let end = offset + u64::from(count);
    led.until(|watermark| watermark.offset >= end)
        .await
        .map_err(unknown)?;
    Ok(Attempt::Committed(offset))
}

pub(super) fn unknown(lapsed: Lapsed) -> Stop {
    Stop::Rejected(Rejection::maybe_executed(lapsed))
}

/// Queues a proposal for the next write round. Returns two receivers: the first gets the proposal's result, and the
/// second is notified at each later write to the partition.
async fn queue(
    node: &Arc<Node>,
    led: &Led,
    proposal: Proposal,
) -> Result<(oneshot::Receiver<Accepted>, watch::Receiver<()>), Stop> {
    let permits = admit(node, led, proposal.body.len()).await?;
    let (answer, accepted) = oneshot::channel();
    let queued = led.replica.leading(led.lead.epoch(), |leading| {
        check_followers(node, &led.replica, leading)?;
        leading.queue.push(Queued {
            proposal,
            permits,
            answer,
        });
        Ok::<_, Stop>(leading.written.subscribe())
    });
    let written = queued.ok_or(Lapsed::Superseded)??;
    rounds::schedule(node, &led.replica);
    Ok((accepted, written))
}

/// Waits until the limits on uncommitted bytes allow a write of `bytes`. Then checks that this node still leads the
/// partition. Also refuses the write if this replica is the last copy and its files were deleted.
pub(super) async fn admit(node: &Node, led: &Led, bytes: usize) -> Result<Permits, Stop> {
    let permits = permits(node, &led.replica, bytes).await.ok_or(Lapsed::Stopped)?;
    led.confirm().await?;
    if node.would_lose_appends(led.replica.key) {
        return Err(Lapsed::TooFewInSync.into());
    }
    Ok(permits)
}

/// Checks that enough followers are in sync for a write, and that this node is not handing over its leadership.
pub(super) fn check_followers(
    node: &Arc<Node>,
    replica: &Arc<Replica>,
    leading: &mut Leading,
) -> Result<(), Stop> {
    if leading.is_releasing {
        return Err(Lapsed::Released.into());
    }
    leading.settle(node, replica);
    if !leading.status.borrow().are_too_few {
        return Ok(());
    }
    let full = leading.core.full_follower().ok_or(Lapsed::TooFewInSync)?;
    node.begin_upkeep_early();
    Err(Refusal::DiskFull { node: full }.into())
}

/// Handles an append that has failed because the leader's disk is full. If enough other replicas are in sync to
/// continue without the leader, the leader resigns. Otherwise the append is refused.
pub(super) fn give_way(node: &Node, led: &Led) -> Stop {
    node.begin_upkeep_early();
    let map = node.partitions.assignments();
    let lead = led.lead.clone();
    let now = Instant::now();
    let topic = map.topic_of(lead.replica().topic_id);
    let minimum = topic.and_then(|topic| Some(topic.min_in_sync(topic.partition(lead.replica().partition)?)));
    let is_spare = minimum.is_some_and(|minimum| lead.in_sync().len() > minimum);
    let mut state = lock(&led.replica.state);
    let earlier = state.resigned.filter(|last| now < last.at + RESIGNATION_INTERVAL);
    match earlier {
        Some(Resignation { epoch, at }) if epoch == lead.epoch() && now < at + RESIGNATION_TIME => {}
        None if is_spare => {
            state.resigned = Some(Resignation {
                epoch: lead.epoch(),
                at: now,
            });
            node.tasks.spawn(async move { lead.resign().await });
        }
        Some(_) | None => {
            node.note_refused_append();
            return Refusal::DiskFull { node: lead.me().node }.into();
        }
    }
    Lapsed::Released.into()
}

/// Waits until `bytes` more fit within the limits on uncommitted bytes, both of the partition and of the node.
async fn permits(node: &Node, replica: &Replica, bytes: usize) -> Option<Permits> {
    let bytes = u32::try_from(bytes + APPEND_OVERHEAD).ok()?;
    let of_partition = Arc::clone(&replica.uncommitted)
        .acquire_many_owned(bytes)
        .await
        .ok()?;
    let of_node = Arc::clone(&node.uncommitted)
        .acquire_many_owned(bytes)
        .await
        .ok()?;
    Some([of_partition, of_node])
}
