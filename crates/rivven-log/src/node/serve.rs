//! Handlers for the calls of clients and of leaders.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rivven_cluster::{
    Lapsed, Lead,
    identity::Principal,
    transport::{Rejection, Router},
};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{Instant, timeout, timeout_at},
};

use super::{
    state::{Node, Permits, Queued, Replica, Status, lock},
    waiting_reads::WaitingReads,
};
use crate::{
    Batch,
    batch::{MAX_BODY_BYTES, count_records},
    error::Refusal,
    protocol::{Accepted, Answer, Proposal, Storage, Watermark},
    wire::{
        Addressed, Append, AppendRequest, CatchUp, KnowsDirectory, MAX_PIECES, MAX_READ_BYTES, Read,
        ReadRequest, ReadResponse, Replicate, Target,
    },
};

/// Time for which a call waits until a new leader is confirmed. The client then calls again, perhaps another node.
const NEW_LEADER_PATIENCE: Duration = Duration::from_millis(500);

/// Time in which a replica resigns only once because of a full disk. If all disks are full, they would take turns.
const RESIGNATION_INTERVAL: Duration = Duration::from_secs(60);

/// Time for which appends are sent on to the next leader after a resignation has begun. It needs a quorum.
const RESIGNATION_TIME: Duration = Duration::from_secs(5);

/// Bytes that an append counts besides its records, so that the number of small ones is bounded too.
const APPEND_OVERHEAD: usize = 512;

/// Size from which an append waits while the followers are busy with earlier ones.
const LARGE_APPEND_BYTES: usize = 4 << 10;

/// End of a call without its result.
enum Stop {
    /// The client does not try again.
    Refused(Refusal),
    /// The client tries again, at whichever node leads then.
    Rejected(Rejection),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Lapsed> for Stop {
    fn from(lapsed: Lapsed) -> Self {
        Self::Rejected(lapsed.into())
    }
}

fn respond<T>(result: Result<T, Stop>) -> Result<Result<T, Refusal>, Rejection> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Stop::Refused(refusal)) => Ok(Err(refusal)),
        Err(Stop::Rejected(rejection)) => Err(rejection),
    }
}

pub(super) fn register(router: &Router, node: &Arc<Node>) {
    router.serve(Append, node, async |node, request| {
        respond(paced_append(&node, request).await)
    });
    let (reader, waiting) = (Arc::clone(node), Arc::<WaitingReads>::default());
    router.register::<Read, _, _>(move |caller, mut request| {
        let (node, peer) = (Arc::clone(&reader), caller.peer);
        let is_remote = peer.node != node.cluster.me().node;
        let wait = is_remote.then(|| waiting.admit(&peer, &mut request.wait_ms));
        async move {
            let _wait = wait;
            respond(read(&node, request).await)
        }
    });
    router.serve(KnowsDirectory, node, async |node, (target, directories)| {
        let map = node.partitions.assignments();
        let mut known = map
            .nodes()
            .flat_map(|of| of.former.iter().chain([&of.registration.instance]));
        respond(Led::find(&node, &target, true).map(|_| known.any(|known| directories.contains(known))))
    });
    router.serve(Replicate, node, async |node, pieces| {
        Ok(replicate(&node, pieces).await)
    });
    router.serve(CatchUp, node, async |node, piece| {
        Ok(answer(copy(&node, piece)).await)
    });
}

/// Partition that this node leads.
struct Led {
    replica: Arc<Replica>,
    lead: Lead,
    status: watch::Receiver<Status>,
}

impl Led {
    /// Finds the partition of a call, if the caller may use it.
    fn find(node: &Node, target: &Target, is_write: bool) -> Result<Self, Stop> {
        let topic = || target.topic.clone();
        if let Some(caller) = Principal::current()
            && !caller
                .access
                .allows_keys(&format!("rivven/topics/{}/", target.topic), is_write)
        {
            return Err(Refusal::NotGranted {
                topic: topic(),
                is_write,
            }
            .into());
        }
        let led = node
            .replicas
            .get((target.topic_id, target.partition))
            .and_then(|replica| {
                let state = lock(&replica.state);
                let leading = state.leading.as_ref()?;
                let (lead, status) = (leading.lead.clone(), leading.status.subscribe());
                drop(state);
                Some(Self {
                    replica,
                    lead,
                    status,
                })
            });
        match led {
            // The permission was checked for the name, so the id must belong to it.
            Some(led) if led.lead.replica().topic.as_str() == target.topic => return Ok(led),
            Some(_) => return Err(Refusal::TopicDeleted { topic: topic() }.into()),
            None => {}
        }
        match node.partitions.assignments().topic(&target.topic) {
            Some(known) if known.id > target.topic_id => Err(Refusal::TopicDeleted { topic: topic() }.into()),
            _ => Err(Lapsed::Superseded.into()),
        }
    }

    /// Checks the leadership, and gives a new one some time.
    async fn confirm(&self) -> Result<(), Lapsed> {
        match self.lead.check() {
            Err(Lapsed::NotOpen | Lapsed::Unconfirmed) => {
                let ready = timeout(NEW_LEADER_PATIENCE, self.lead.ready()).await;
                ready.unwrap_or(Err(Lapsed::Unconfirmed)).map(drop)
            }
            checked => checked.map(drop),
        }
    }

    /// Waits until the status satisfies `is_reached`, or too few replicas are in sync for that.
    async fn until(&mut self, is_reached: impl Fn(Watermark) -> bool) -> Result<Watermark, Lapsed> {
        let status = self
            .status
            .wait_for(|status| is_reached(status.watermark) || status.are_too_few);
        let watermark = status.await.map_err(|_| Lapsed::Superseded)?.watermark;
        is_reached(watermark)
            .then_some(watermark)
            .ok_or(Lapsed::TooFewInSync)
    }
}

/// Slows large appends to the pace at which the node commits them, so that none needs so long that a healthy follower
/// leaves the in-sync set.
async fn paced_append(node: &Arc<Node>, request: AppendRequest) -> Result<u64, Stop> {
    let (bytes, lag_limit) = (request.body.len(), node.options.lag_limit);
    if bytes < LARGE_APPEND_BYTES {
        return append(node, request).await;
    }
    Led::find(node, &request.target, true)?;
    let mut stuck = node.stuck.subscribe();
    let is_recent = |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < lag_limit);
    let permit = tokio::select! {
        biased;
        // Followers that are stuck are found only by appends that wait for them, so all partitions go on at once.
        _ = stuck.wait_for(is_recent) => None,
        permit = node.pace.admit(bytes) => Some(permit),
    };
    let mut appended = Box::pin(append(node, request));
    let Some(permit) = permit else {
        return appended.await;
    };
    let Ok(result) = timeout(node.pace.lag_limit(Instant::now()), &mut appended).await else {
        node.stuck.send_replace(Some(Instant::now()));
        drop(permit);
        return appended.await;
    };
    result.inspect(|_| node.pace.complete(permit))
}

async fn append(node: &Arc<Node>, request: AppendRequest) -> Result<u64, Stop> {
    let AppendRequest {
        target,
        sequence,
        body,
    } = request;
    let mut led = Led::find(node, &target, true)?;
    let is_valid = sequence.producer != 0 && body.len() <= MAX_BODY_BYTES;
    let count = count_records(&body)
        .filter(|_| is_valid)
        .ok_or(Refusal::InvalidAppend)?;
    let permits = permits(node, &led.replica, body.len())
        .await
        .ok_or(Lapsed::Stopped)?;
    led.confirm().await?;
    if node.would_lose_appends(led.replica.key) {
        return Err(Lapsed::TooFewInSync.into());
    }
    let (answer, accepted) = oneshot::channel();
    let proposal = Proposal {
        sequence,
        count,
        body,
    };
    let queued = led.replica.leading(led.lead.epoch(), |leading| {
        if leading.is_releasing {
            return Err(Lapsed::Released.into());
        }
        leading.settle(node, &led.replica);
        if leading.status.borrow().are_too_few {
            let full = leading.core.full_follower();
            return Err(full.map_or(Stop::from(Lapsed::TooFewInSync), |node| {
                Refusal::DiskFull { node }.into()
            }));
        }
        leading.push(
            node,
            &led.replica,
            Queued {
                proposal,
                permits,
                answer,
            },
        );
        Ok(())
    });
    queued.ok_or(Lapsed::Superseded)??;
    // From here on the records may be in the log.
    let unknown = |lapsed: Lapsed| Stop::Rejected(Rejection::maybe_executed(lapsed));
    let offset = match accepted.await.map_err(|_| unknown(Lapsed::Superseded))? {
        Accepted::At(offset) => offset,
        Accepted::OutOfSequence { expected } => return Err(Refusal::OutOfSequence { expected }.into()),
        Accepted::DiskFull => return Err(give_way(node, &led)),
    };
    let end = offset + u64::from(count);
    led.until(|watermark| watermark.offset >= end)
        .await
        .map_err(unknown)?;
    Ok(offset)
}

/// Handles a full disk: resigns if the other replicas can continue without this one, and refuses the append otherwise.
fn give_way(node: &Node, led: &Led) -> Stop {
    let (map, lead, now) = (node.partitions.assignments(), led.lead.clone(), Instant::now());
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

async fn read(node: &Arc<Node>, request: ReadRequest) -> Result<ReadResponse, Stop> {
    let mut led = Led::find(node, &request.target, false)?;
    let offset = request.offset.unwrap_or(u64::MAX);
    let mut watermark = led.status.borrow().watermark;
    // Committed records never change, so only an answer about the end needs a confirmed leader.
    if offset >= watermark.offset {
        led.confirm().await?;
        let current = timeout(
            NEW_LEADER_PATIENCE,
            led.until(|known| known.is_current || offset < known.offset),
        );
        watermark = current.await.map_err(|_| Lapsed::Unconfirmed)??;
    }
    if offset == watermark.offset {
        let wait = Duration::from_millis(request.wait_ms.into());
        let more = timeout(
            wait,
            led.status.wait_for(|status| offset < status.watermark.offset),
        )
        .await;
        if let Ok(status) = more {
            watermark = status.map_err(|_| Lapsed::Superseded)?.watermark;
        }
    }
    let max_bytes = MAX_READ_BYTES.min(request.max_bytes as usize);
    let (start, batches) = match offset < watermark.offset {
        true => stored(node, &led, offset, max_bytes).await?,
        false => (
            lock(&led.replica.state).summary.map_or(0, |of| of.start),
            Vec::new(),
        ),
    };
    let is_current = watermark.is_current && led.lead.check().is_ok();
    let end = watermark.offset.max(start);
    if batches.is_empty() && offset >= start && !is_current {
        return Err(Lapsed::Unconfirmed.into());
    }
    if request.offset.is_some() && !(start..=end).contains(&offset) {
        return Err(Refusal::OffsetOutOfRange {
            offset,
            available: start..end,
        }
        .into());
    }
    Ok(ReadResponse {
        start,
        end: is_current.then_some(end),
        batches: batches.into_iter().filter(|batch| batch.end() <= end).collect(),
    })
}

/// Start of the log, and batches from `offset` on.
async fn stored(
    node: &Arc<Node>,
    led: &Led,
    offset: u64,
    max_bytes: usize,
) -> Result<(u64, Vec<Batch>), Stop> {
    let epoch = led.lead.epoch();
    let read = node.read(&led.replica, offset, move |storage| {
        let batches = storage.is_in(epoch).then(|| storage.read(offset, max_bytes));
        Ok(batches
            .transpose()?
            .map(|batches| (storage.summary().start, batches)))
    });
    let unreadable = |offsets: Range<u64>, cause: &str| Refusal::Unreadable {
        node: led.lead.me().node,
        cause: format!("offsets {} to {}: {cause}", offsets.start, offsets.end - 1),
    };
    let read = read.await.ok_or(Lapsed::Failed)?;
    let read = read.map_err(|hole| unreadable(hole.offsets, &hole.cause))?;
    let (start, mut batches) = read.ok_or(Lapsed::Superseded)?;
    if let Some(lost) = batches.first().filter(|batch| batch.is_placeholder()) {
        let cause = "they are lost, and an operator has accepted that";
        return Err(unreadable(lost.offset()..lost.end(), cause).into());
    }
    batches.truncate(batches.iter().take_while(|batch| !batch.is_placeholder()).count());
    Ok((start, batches))
}

/// Stores the pieces of a call side by side. A slow one counts as refused, so that it does not delay the other answers.
async fn replicate(node: &Arc<Node>, pieces: Vec<Addressed>) -> Vec<Answer> {
    let deadline = Instant::now() + node.options.lag_limit / 2;
    let copies: Vec<_> = pieces
        .into_iter()
        .take(MAX_PIECES)
        .map(|piece| copy(node, piece))
        .collect();
    let mut answers = Vec::with_capacity(copies.len());
    for copy in copies {
        answers.push(
            timeout_at(deadline, answer(copy))
                .await
                .unwrap_or(Answer::Refused),
        );
    }
    answers
}

/// Begins to store a piece, unless its replica is unknown or busy.
fn copy(node: &Arc<Node>, addressed: Addressed) -> Option<JoinHandle<Option<Answer>>> {
    let Addressed {
        replica: key,
        to,
        version,
        piece,
    } = addressed;
    let knows = |version| {
        let map = node.partitions.assignments();
        map.partition_of(key.0, key.1)
            .is_some_and(|known| known.partition_epoch() >= version)
    };
    let replica = node.replicas.get(key)?;
    if to != node.cluster.me()
        || !version.is_none_or(knows)
        || replica.is_copying.swap(true, Ordering::AcqRel)
    {
        return None;
    }
    let of = Arc::clone(node);
    Some(node.tasks.spawn(async move {
        replica.step_down_before(piece.epoch);
        let is_prepared = of.offer_surplus(&replica, &piece).await.is_some()
            && of.mend_before_truncation(&replica, &piece).await.is_some();
        let node = Arc::clone(&of);
        let store = move |storage: &mut Storage| match is_prepared && node.make_way_for(key, storage, &piece)
        {
            true => storage.copy(piece),
            false => Ok(Answer::Refused),
        };
        let answer = of.change(&replica, store).await;
        replica.is_copying.store(false, Ordering::Release);
        if answer == Some(Answer::Full) {
            of.note_refused_piece();
        }
        answer.unwrap_or(Answer::Refused)
    }))
}

async fn answer(copy: Option<JoinHandle<Option<Answer>>>) -> Answer {
    match copy {
        Some(copy) => copy.await.ok().flatten().unwrap_or(Answer::Refused),
        None => Answer::Refused,
    }
}
