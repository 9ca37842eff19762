//! Appends of clients, at the leader.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{
    Lapsed, Outcome,
    transport::{CallError, Rejection},
};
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
        state::{Leading, Node, Permits, Queued, Replica, lock},
    },
    protocol::{Accepted, Proposal},
    record::{count_records, has_attributes},
    wire::{AppendRequest, Gathered, MAX_PIECES, SingleAppend},
};

/// Time in which a replica resigns only once because of a full disk. If all disks are full, they would take turns.
const RESIGNATION_INTERVAL: Duration = Duration::from_secs(60);

/// Time for which appends are sent on to the next leader after a resignation has begun. It needs a quorum.
const RESIGNATION_TIME: Duration = Duration::from_secs(5);

/// Bytes that an append counts besides its records, so that the number of small ones is bounded too.
const APPEND_OVERHEAD: usize = 512;

/// Size from which an append waits while the followers are busy with earlier ones.
pub(super) const LARGE_APPEND_BYTES: usize = 4 << 10;

/// Time for which a batch waits for the earlier ones of its producer to arrive.
const REORDER_TIMEOUT: Duration = Duration::from_millis(500);

/// Shortest time for which the first result of a call with many appends waits for the others.
const MIN_GATHER_TIMEOUT: Duration = Duration::from_millis(250);

/// Appends side by side. A partition that is much slower than the others does not delay their results.
pub(super) async fn append_many(node: &Arc<Node>, requests: Vec<AppendRequest>) -> Vec<Gathered> {
    let began = Instant::now();
    let mut results = vec![Gathered::Unknown; requests.len().min(MAX_PIECES)];
    let appends = results.iter_mut().zip(requests).map(|(slot, request)| {
        granted_append(node, request).map(|result| {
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

async fn granted_append(node: &Arc<Node>, request: AppendRequest) -> Result<u64, Stop> {
    request.target.check_grant(true)?;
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
    /// The batch of an unknown producer does not wait here for earlier ones, and is repeated alone. The call would end
    /// first, so a handle that was merely idle would get an unknown outcome.
    Shared,
}

/// Result of offering a batch to its partition once.
enum Attempt {
    Committed(u64),
    /// Nothing was written.
    OutOfSequence {
        expected: u64,
        /// Changes with each later write to the partition.
        written: watch::Receiver<()>,
    },
}

/// Appends a batch after the earlier ones of its producer, and at the pace of the followers.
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
    // Release 0.1.2 answers the same, and the client knows why.
    if !node.has_level() && has_attributes(&body) && !Box::pin(node.confirm_level()).await? {
        return Err(Refusal::InvalidAppend.into());
    }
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
            // The batch has overtaken another. It waits without a permit, because the other one needs that.
            Attempt::OutOfSequence { mut written, .. } => {
                arrival = node.arrivals.add(led.replica.key, sequence);
                let _ = timeout_at(waits_until, written.changed()).await;
            }
        }
    }
}

/// Slows large appends to the pace at which the node commits them, so that none needs so long that a healthy follower
/// leaves the in-sync set.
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
        // Followers that are stuck are found only by appends that wait for them, so all partitions go on at once.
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

/// Queues a proposal, lets the next batch of its producer follow, and waits for the commit.
async fn attempt(
    node: &Arc<Node>,
    led: &mut Led,
    proposal: Proposal,
    arrival: Arrival<'_>,
) -> Result<Attempt, Stop> {
    let count = proposal.count;
    let (accepted, written) = queue(node, led, proposal).await?;
    drop(arrival);
    // From here on the records may be in the log.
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

/// Adds a proposal to the next round. Returns the receivers of its result, and of all writes from now on.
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

/// Waits for room for a write of `bytes`, and checks that this node still leads and would keep it.
pub(super) async fn admit(node: &Node, led: &Led, bytes: usize) -> Result<Permits, Stop> {
    let permits = permits(node, &led.replica, bytes).await.ok_or(Lapsed::Stopped)?;
    led.confirm().await?;
    if node.would_lose_appends(led.replica.key) {
        return Err(Lapsed::TooFewInSync.into());
    }
    Ok(permits)
}

/// Checks that enough followers are in sync for a write, and that none is about to lead.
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

/// Handles a full disk: resigns if the other replicas can continue without this one, and refuses the append otherwise.
pub(super) fn give_way(node: &Node, led: &Led) -> Stop {
    node.begin_upkeep_early();
    let map = node.partitions.assignments();
    let lead = led.lead.clone();
    let now = Instant::now();
    let topic = map.topic_of(lead.replica().topic_id);
    let is_spare = topic.is_some_and(|topic| lead.in_sync().len() > topic.effective().min_in_sync());
    let mut state = lock(&led.replica.state);
    let earlier = state.resigned.filter(|(_, at)| now < *at + RESIGNATION_INTERVAL);
    match earlier {
        Some((epoch, at)) if epoch == lead.epoch() && now < at + RESIGNATION_TIME => {}
        None if is_spare => {
            state.resigned = Some((lead.epoch(), now));
            node.tasks.spawn(async move { lead.resign().await });
        }
        Some(_) | None => {
            node.note_refused_append();
            return Refusal::DiskFull { node: lead.me().node }.into();
        }
    }
    Lapsed::Released.into()
}

/// Waits until the partition and the node have room for an append of `bytes`.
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
