//! Group commit of writes. One group commit is called a *round*. A write is either an append from a client, or a
//! replication message from a leader (a *piece*).
//!
//! A round has three steps:
//!
//! 1. It stores the queued writes of one or more replicas.
//! 2. It sends the new batches to the followers, in one call per node.
//! 3. It syncs, while those calls are in flight.
//!
//! If the store [shares syncs](crate::LogStore::shares_syncs), all replicas with small writes take part in one *shared
//! round*. Every other replica has rounds of its own. A write that arrives while its replica is in a round waits for
//! the next round.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::LeaderEpoch;
use rivven_types::internal::lock;
use tokio::{
    sync::{OwnedRwLockReadGuard, oneshot},
    time::{Instant, timeout},
};

use super::{
    disk::Slot,
    metrics::{APPENDED_BYTES, APPENDED_RECORDS},
    peers,
    state::{Arrived, Due, HeldPermits, Node, Permits, Replica, State},
};
use crate::{
    Batch,
    protocol::{Answer, Storage},
};

/// If a replica has at least this many bytes of queued writes, they are written and synced separately from those of
/// other replicas. The records then bypass the shared journal, so they are written to disk only once.
const LARGE_BYTES: usize = 256 << 10;

/// Maximum number of replicas in one shared write round.
const MAX_REPLICAS: usize = 1_024;

/// Shared group commits normally run one after the other. If one takes longer than `lag_limit / OVERLAP_AFTER_SHARE`,
/// the next one starts without waiting for it.
const OVERLAP_AFTER_SHARE: u32 = 4;

/// A flush of the store is triggered when shared write rounds have written this many bytes since the last flush.
const FLUSH_BYTES: usize = 4 << 20;

/// Maximum number of threads that flush the store concurrently, so that their syncs overlap.
const FLUSH_THREADS: usize = 4;

/// Schedules a write round for the queued writes of `replica`. May be called while the replica's state is locked.
pub(super) fn schedule(node: &Arc<Node>, replica: &Arc<Replica>) {
    if replica.is_scheduled.swap(true, Ordering::AcqRel) {
        return;
    }
    if !node.replicas.store.shares_syncs() {
        node.tasks.spawn_essential(
            "records-write",
            alone(Arc::clone(node), Arc::clone(replica), false),
        );
        return;
    }
    let mut rounds = lock(&node.rounds);
    rounds.waiting.push_back(Arc::clone(replica));
    if !rounds.is_running {
        rounds.is_running = true;
        drop(rounds);
        node.tasks.spawn_essential("records-write", run(Arc::clone(node)));
    }
}

/// Runs shared write rounds until no replica has queued writes.
async fn run(node: Arc<Node>) {
    loop {
        let replicas: Vec<_> = {
            let mut rounds = lock(&node.rounds);
            // The flag is cleared under the same lock that finds the queue empty, so no queued replica is left
            // without a task.
            rounds.is_running = !rounds.waiting.is_empty();
            let count = rounds.waiting.len().min(MAX_REPLICAS);
            rounds.waiting.drain(..count).collect()
        };
        if replicas.is_empty() {
            return;
        }
        let mut round = Box::pin(shared(Arc::clone(&node), replicas));
        if timeout(node.options.lag_limit / OVERLAP_AFTER_SHARE, &mut round)
            .await
            .is_err()
        {
            node.tasks.spawn_essential("records-write", round);
        }
    }
}

async fn shared(node: Arc<Node>, mut replicas: Vec<Arc<Replica>>) {
    let mut bytes = 0;
    let mut has_appends = false;
    replicas.retain(|replica| {
        let waiting = Waiting::at(&lock(&replica.state));
        if waiting.bytes >= LARGE_BYTES {
            node.tasks.spawn_essential(
                "records-write",
                alone(Arc::clone(&node), Arc::clone(replica), false),
            );
            return false;
        }
        (bytes, has_appends) = (bytes + waiting.bytes, has_appends || waiting.has_appends);
        true
    });
    let time_ms = time_if(&node, has_appends).await;
    let is_shared = replicas.len() > 1;
    let mut locked = Vec::with_capacity(replicas.len());
    replicas.retain(|replica| match Arc::clone(&replica.storage).try_write_owned() {
        Ok(slot) => {
            locked.push((slot, RoundPlace::of(&node, replica)));
            true
        }
        // A read or the periodic upkeep holds the lock of this replica. Give the replica a round of its own, so that it
        // does not delay the other replicas.
        Err(_) => {
            node.tasks.spawn_essential(
                "records-write",
                alone(Arc::clone(&node), Arc::clone(replica), is_shared),
            );
            false
        }
    });
    if !locked.is_empty() {
        let work =
            move |node: &Arc<Node>, steps: &AtomicU64| write(node, locked, (time_ms, is_shared), steps);
        node.together(&replicas, work).await;
    }
    if node.unflushed.fetch_add(bytes, Ordering::Relaxed) >= FLUSH_BYTES {
        node.flush.notify_one();
    }
}

async fn alone(node: Arc<Node>, replica: Arc<Replica>, is_shared: bool) {
    let has_appends = Waiting::at(&lock(&replica.state)).has_appends;
    let place = RoundPlace::of(&node, &replica);
    let time_ms = time_if(&node, has_appends).await;
    let work = move |node: &Arc<Node>, _: &Arc<Replica>, slot| {
        write(
            node,
            vec![(slot, place)],
            (time_ms, is_shared),
            &AtomicU64::new(0),
        );
    };
    node.exclusively(&replica, work).await;
}

/// Returns the timestamp for new records, or `None` if `has_appends` is `false`. Getting a timestamp can require
/// reading the clocks of other nodes. Only appends need one, so a follower's writes skip that delay.
async fn time_if(node: &Node, has_appends: bool) -> Option<u64> {
    match has_appends {
        true => Some(node.time_ms().await),
        false => None,
    }
}

/// Summary of the writes that are queued at a replica.
struct Waiting {
    bytes: usize,
    has_appends: bool,
    has_pieces: bool,
}

impl Waiting {
    fn at(state: &State) -> Self {
        let appends = state.leading.as_ref().map_or(&[][..], |leading| &leading.queue);
        let sizes = appends.iter().map(|append| append.proposal.body.len());
        Self {
            bytes: sizes
                .chain(state.pieces.iter().map(|of| of.piece.content.size()))
                .sum(),
            has_appends: !appends.is_empty(),
            has_pieces: state.pieces.iter().any(|arrived| !arrived.is_early),
        }
    }
}

/// Guard that a replica holds while it takes part in a write round. Dropping the guard schedules another round if more
/// writes have arrived, no matter how this round has ended.
struct RoundPlace {
    node: Arc<Node>,
    replica: Arc<Replica>,
}

impl RoundPlace {
    fn of(node: &Arc<Node>, replica: &Arc<Replica>) -> Self {
        let node = Arc::clone(node);
        let replica = Arc::clone(replica);
        Self { node, replica }
    }
}

impl Drop for RoundPlace {
    fn drop(&mut self) {
        self.replica.is_scheduled.store(false, Ordering::Release);
        let waiting = Waiting::at(&lock(&self.replica.state));
        if waiting.has_appends || waiting.has_pieces {
            schedule(&self.node, &self.replica);
        }
    }
}

/// Runs one write round: stores the queued writes of the locked replicas, and then syncs them. Blocks.
fn write(
    node: &Arc<Node>,
    locked: Vec<(Slot, RoundPlace)>,
    (time_ms, is_shared): (Option<u64>, bool),
    steps: &AtomicU64,
) {
    let step = || steps.fetch_add(1, Ordering::Relaxed);
    let written = locked
        .into_iter()
        .filter_map(|(slot, place)| Written::write(slot, place, time_ms, is_shared));
    let written: Vec<_> = written.inspect(|_| _ = step()).collect();
    count_appends(&written);
    // Hand the new batches to the leaders' replication state only now, after all replicas have written. This step
    // starts the followers' lag timers. If it came earlier, a slow write to another replica could delay the sending,
    // and healthy followers would appear to lag.
    let mut due = Vec::new();
    let stored: Vec<_> = written
        .into_iter()
        .map(|written| written.publish(&mut due))
        .collect();
    peers::send_together(node, due);
    for stored in stored {
        stored.sync(node);
        step();
    }
}

fn count_appends(written: &[Written]) {
    let appended = written.iter().filter_map(|written| written.appended.as_ref());
    let mut records = 0;
    let mut bytes = 0;
    for batch in appended.flat_map(|appended| &appended.batches) {
        records += batch.end() - batch.offset();
        bytes += batch.bytes().len() as u64;
    }
    if records > 0 {
        metrics::counter!(APPENDED_RECORDS).increment(records);
        metrics::counter!(APPENDED_BYTES).increment(bytes);
    }
}

/// Writes of one replica that are in its storage, but not yet in the leader's replication state. The replica stays
/// locked until `publish` has updated that state.
struct Written {
    // Fields are dropped in order. This lock must be released before `place` is dropped, because dropping `place` may
    // schedule the replica's next write round.
    slot: Slot,
    place: RoundPlace,
    has_changed: bool,
    answers: Vec<(oneshot::Sender<Answer>, Answer)>,
    appended: Option<Appended>,
}

/// Batches that a leader has added to its log in one round.
struct Appended {
    epoch: LeaderEpoch,
    end: u64,
    batches: Vec<Batch>,
    permits: Vec<Permits>,
}

impl Written {
    /// Stores the queued writes of one replica, without a sync. If the replica is closed or has failed, refuses all
    /// queued writes and returns `None`.
    fn write(mut slot: Slot, place: RoundPlace, time_ms: Option<u64>, is_shared: bool) -> Option<Self> {
        let node = &place.node;
        let replica = &place.replica;
        let pieces = std::mem::take(&mut lock(&replica.state).pieces);
        let Some(storage) = slot.as_mut().filter(|_| replica.is_intact()) else {
            lock(&replica.state)
                .leading
                .iter_mut()
                .for_each(|leading| leading.queue.clear());
            return None;
        };
        let before = storage.last();
        storage.is_shared = is_shared;
        let written = node.metered(replica, storage, |storage| {
            storage.is_at_limit = node.usage.refuses_pieces();
            let answers = copy(node, replica, storage, pieces)?;
            storage.is_at_limit = node.usage.refuses_appends();
            let appended = time_ms.map(|time_ms| accept(replica, storage, time_ms));
            io::Result::Ok((answers, appended.transpose()?.flatten()))
        });
        let (answers, appended) = written.map_err(|error| node.fail(replica, &error)).ok()?;
        Some(Self {
            has_changed: storage.last() != before,
            slot,
            place,
            answers,
            appended,
        })
    }

    /// If this replica leads and has appended batches, adds them to its replication state. Pushes onto `due` the
    /// followers to which the batches must be sent.
    fn publish(self, due: &mut Vec<Due>) -> Stored {
        let RoundPlace { node, replica } = &self.place;
        let led_to = self.appended.as_ref().map(|appended| LedTo {
            epoch: appended.epoch,
            end: appended.end,
        });
        if let Some(appended) = self.appended {
            replica.leading(appended.epoch, |leading| {
                leading.core.handle_written(appended.end);
                leading.tail.extend(appended.batches);
                leading
                    .permits
                    .push_back(HeldPermits::until(appended.end, appended.permits));
                leading.written.send_replace(());
                leading.settle_with(node, replica, &mut |follower| due.push(follower));
            });
        }
        Stored {
            slot: self.slot.downgrade(),
            place: self.place,
            has_changed: self.has_changed,
            answers: self.answers,
            led_to,
        }
    }
}

/// Writes of one replica that are stored but not synced yet. The replica can be read during the sync.
struct Stored {
    // Fields are dropped in order. This lock must be released before `place` is dropped, because dropping `place` may
    // schedule the replica's next write round.
    slot: OwnedRwLockReadGuard<Option<Storage>>,
    place: RoundPlace,
    has_changed: bool,
    answers: Vec<(oneshot::Sender<Answer>, Answer)>,
    /// `None` unless a leader has added batches.
    led_to: Option<LedTo>,
}

/// End offset of the log after this node has appended batches as the leader, and the leader epoch in which it did so.
#[derive(Clone, Copy)]
struct LedTo {
    epoch: LeaderEpoch,
    end: u64,
}

impl Stored {
    fn sync(self, node: &Arc<Node>) {
        let (Some(storage), replica) = (self.slot.as_ref(), &self.place.replica) else {
            return;
        };
        if self.has_changed
            && let Err(error) = storage.sync()
        {
            return node.fail(replica, &error);
        }
        let is_full = self.answers.iter().any(|(_, answer)| *answer == Answer::Full);
        let mut state = lock(&replica.state);
        state.summary = Some(storage.summary());
        if is_full || self.has_changed {
            state.full_since = is_full.then(|| state.full_since.unwrap_or_else(Instant::now));
        }
        if let Some((leading, LedTo { epoch, end })) = state.leading.as_mut().zip(self.led_to)
            && leading.lead.epoch() == epoch
        {
            leading.core.handle_synced(end);
            leading.settle(node, replica);
        }
        drop(state);
        if is_full {
            node.note_refused_piece();
        }
        for (sender, answer) in self.answers {
            // The leader may have stopped waiting.
            let _ = sender.send(answer);
        }
    }
}

/// Stores the replication messages from a leader, in the order in which the leader sent them. If a message has arrived
/// before its predecessor, it goes back into the replica's queue.
fn copy(
    node: &Node,
    replica: &Replica,
    storage: &mut Storage,
    mut pieces: Vec<Arrived>,
) -> io::Result<Vec<(oneshot::Sender<Answer>, Answer)>> {
    pieces.sort_by_key(|arrived| (arrived.piece.epoch, arrived.piece.serial));
    let mut answers = Vec::with_capacity(pieces.len());
    for arrived in pieces {
        if storage.is_early(&arrived.piece) {
            let early = Arrived {
                is_early: true,
                ..arrived
            };
            lock(&replica.state).pieces.push(early);
        } else if node.make_way_for(replica.key, storage, &arrived.piece) {
            answers.push((arrived.answer, storage.copy(arrived.piece)?));
        }
    }
    Ok(answers)
}

/// On a leader, writes the queued appends to the log. Returns the new batches, if there are any.
fn accept(replica: &Replica, storage: &mut Storage, time_ms: u64) -> io::Result<Option<Appended>> {
    let taken =
        (lock(&replica.state).leading.as_mut()).map(|of| (of.lead.epoch(), std::mem::take(&mut of.queue)));
    let Some((epoch, mut queue)) = taken.filter(|(epoch, _)| storage.is_in(*epoch)) else {
        return Ok(None);
    };
    queue.retain(|append| !append.answer.is_closed());
    // Sort by sequence number, because the batches of a producer may arrive out of order.
    queue.sort_by_key(|append| append.proposal.sequence.number);
    let parts = queue
        .into_iter()
        .map(|append| (append.proposal, append.permits, append.answer));
    let (proposals, permits, answers): (Vec<_>, Vec<_>, Vec<_>) = parts.collect();
    let (results, batches) = storage.accept(&proposals, time_ms)?;
    for (answer, result) in answers.into_iter().zip(results) {
        // The caller may have stopped waiting.
        let _ = answer.send(result);
    }
    let end = batches.last().map(Batch::end);
    Ok(end.map(|end| Appended {
        epoch,
        end,
        batches,
        permits,
    }))
}

/// Flushes the store each time `node.flush` is notified. Runs until the node stops.
pub(super) async fn flush(node: Arc<Node>) {
    let mut threads = FuturesUnordered::new();
    loop {
        node.flush.notified().await;
        threads.push(flush_once(&node));
        while let Some(has_more) = threads.next().await {
            if has_more {
                threads.extend((threads.len()..FLUSH_THREADS).map(|_| flush_once(&node)));
            }
        }
    }
}

/// Runs one step of flushing the store. Returns whether there is more to flush.
async fn flush_once(node: &Node) -> bool {
    node.unflushed.store(0, Ordering::Relaxed);
    let replicas = Arc::clone(&node.replicas);
    let flushed = node.tasks.blocking(move || replicas.store.flush()).await;
    flushed.unwrap_or(Ok(false)).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot flush the store of records; trying again later");
        false
    })
}
