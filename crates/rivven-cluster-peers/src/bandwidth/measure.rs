//! Measures the link of this node with echoes from the voters, when [`LinkWatch`] asks for it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::try_join_all, stream::FuturesUnordered};
use rivven_cluster_state::machine::ClusterState;
use rivven_raft::RaftNode;
use rivven_transport::{CallCtx, CallError, Rejection, Router, Transport, methods};
use rivven_transport_rpc::internal::lock;
use rivven_types::NodeId;
use tokio::time::Instant;

use super::{LinkWatch, stalls};
use crate::{condition::MeasuredLink, distance, peers::Peers};

/// Interval of the observations.
const INTERVAL: Duration = Duration::from_millis(500);

/// Growth of the round trip to a quorum that shows a queue.
const QUEUE: Duration = Duration::from_millis(10);

/// Amount by which the remembered shortest round trip rises with each observation, to follow a new route.
const DRIFT: Duration = Duration::from_micros(50);

/// Sizes of the first and of the largest burst of echoes, in bytes.
const MIN_BURST: usize = 4 << 10;
const MAX_BURST: usize = 1 << 20;

/// Number of calls in a burst, so that both directions work at once.
const PIECES: usize = 16;

/// Time limit of the measurement of one link.
const TIME_LIMIT: Duration = Duration::from_millis(1_500);

methods! {
    /// Call that returns its request. Its traffic class overtakes the entries and proposals that wait for the link.
    Echo = 0x0224, "cluster.echo", Control, 65 << 10 => 65 << 10, Bytes => Bytes;
    /// Request to measure the rate to the voters other than the caller, in bytes per second.
    AskBandwidth = 0x0225, "cluster.bandwidth", Control, 0 => 16, () => Option<u64>;
}

pub(crate) fn serve(router: &Router, peers: &Arc<Peers>) {
    router.register::<Echo, _, _>(|_caller, bytes| async { Ok(bytes) });
    let peers = Arc::downgrade(peers);
    router.register::<AskBandwidth, _, _>(move |caller, ()| {
        let peers = peers.upgrade();
        async move {
            let Some(peers) = peers else { return Ok(None) };
            Ok::<_, Rejection>(rate(&peers, caller.peer.node, u64::MAX, Duration::MAX).await)
        }
    });
}

/// Keeps the bandwidth in the condition of this node current. Never returns.
pub(crate) async fn watch(peers: &Peers, node: &RaftNode<ClusterState>) {
    let context = &peers.context;
    let mut watch = LinkWatch::new(Instant::now());
    let mut shortest = Duration::MAX;
    let mut stall = Duration::ZERO;
    loop {
        // Traffic is counted only during the pause, so that this node's own echoes are left out.
        let begun = Instant::now();
        let before = context.transport.traffic();
        context.pause(INTERVAL).await;
        let bytes = context.transport.traffic().saturating_sub(before);
        let distance = distance::to_quorum(context, node);
        let round_trip = distance.map(|distance| Duration::from_millis(distance.round_trip_ms));
        shortest = round_trip.map_or(shortest, |now| now.min(shortest.saturating_add(DRIFT)));
        let has_queue = round_trip.is_some_and(|now| now >= shortest + QUEUE);
        let is_late = peers.are_writes_slow() || peers.is_lease_late();
        if watch.observe(
            Instant::now(),
            per_second(bytes, begun.elapsed()),
            has_queue,
            is_late,
        ) {
            let node_id = context.local.node;
            let begun = Instant::now();
            let measurement = rate(peers, node_id, watch.sufficient_rate(), shortest);
            let (own, stalled) = stalls::during(measurement).await;
            let took = begun.elapsed();
            stall = own.map_or(stall, |_| stalled);
            let mut of_most = None;
            if let Some(own) = own.filter(|own| watch.needs_comparison(Instant::now(), *own)) {
                of_most = compare(&context.transport, node, own).await;
                watch.compared(Instant::now(), of_most);
            }
            let compared_in = begun.elapsed().saturating_sub(took);
            tracing::debug!(
                node_id,
                own,
                ?took,
                of_most,
                ?compared_in,
                "measured the bytes per second of the link"
            );
            watch.measured(Instant::now(), own);
        }
        *lock(&peers.bandwidth) = watch
            .bandwidth()
            .map(|bandwidth| MeasuredLink { bandwidth, stall });
    }
}

/// Rate that most voters reach, if it is at least twice `own`. The voters are asked one after the other, so that their
/// measurements do not disturb each other.
async fn compare(transport: &Transport, node: &RaftNode<ClusterState>, own: u64) -> Option<u64> {
    let status = node.status();
    let mut rates = Vec::new();
    let needed = status.voters.len() / 2 + 1;
    let others = || {
        status
            .voters
            .iter()
            .copied()
            .filter(|voter| *voter != status.node_id)
    };
    for (asked, voter) in others().enumerate() {
        // Each measurement costs bandwidth, so stop once a majority is found or has become impossible.
        let unasked = others().count() - asked;
        if rates.len() == needed || rates.len() + unasked < needed {
            break;
        }
        let rate = transport.call::<AskBandwidth>(voter, &(), CallCtx::timeout(TIME_LIMIT * 2));
        rates.extend(rate.await.ok().flatten().filter(|rate| *rate / 2 >= own));
    }
    rates.iter().copied().min().filter(|_| rates.len() == needed)
}

/// Rate of this node to all voters except `skipped` at once; `None` if no link can be measured. `shortest` is the
/// round trip to a quorum without a queue.
///
/// The measurement ends once the sum reaches the `sufficient` rate. Otherwise the echoes to a voter with a slow link would
/// fill that link for a long time, and delay the measurement that this voter asks for.
async fn rate(peers: &Peers, skipped: NodeId, sufficient: u64, shortest: Duration) -> Option<u64> {
    let _alone = peers.measuring.lock().await;
    let context = &peers.context;
    // Heartbeats wait behind a burst, so it must be much shorter than the election timeout.
    let enough = Duration::from_millis((context.config.election_timeout_ms.start / 6).min(100));
    let voters = peers.raft.get()?.status().voters.into_iter();
    let others =
        voters.filter(|voter| ![context.local.node, skipped].contains(voter) && !peers.is_gone(*voter));
    let rates = others.map(|voter| rate_to(&context.transport, voter, enough, shortest));
    let mut rates = rates.collect::<FuturesUnordered<_>>();
    let mut sum = None;
    while sum < Some(sufficient)
        && let Some(rate) = rates.next().await
    {
        sum = [sum, rate].into_iter().flatten().reduce(u64::saturating_add);
    }
    sum
}

/// Sends ever larger bursts to `node`, until one takes about `enough` beyond the round trip. `None` if the node does not
/// answer, or is so far that a short burst says nothing about the link.
async fn rate_to(transport: &Transport, node: NodeId, enough: Duration, shortest: Duration) -> Option<u64> {
    let deadline = Instant::now() + TIME_LIMIT;
    let burst = async |bytes: usize, pieces: usize| {
        let begun = Instant::now();
        let piece = Bytes::from(vec![0; bytes / pieces]);
        let echo = |_| transport.call::<Echo>(node, &piece, CallCtx::until(deadline));
        (
            try_join_all((0..pieces).map(echo)).await.map(drop),
            begun.elapsed(),
        )
    };
    let mut round_trip = Duration::MAX;
    for _ in 0..2 {
        let (answered, took) = burst(0, 1).await;
        round_trip = answered.ok().map(|()| took.min(round_trip))?;
    }
    // On a slow link, even a few senders cause a queue that looks like a long distance. The round trip without a queue
    // tells the two apart.
    let path = [round_trip, shortest]
        .into_iter()
        .find(|time| *time <= enough * 3 / 2)?;
    // A connection that is still speeding up needs a few round trips for any burst.
    let enough = enough.max(path * 3);
    let mut bytes = MIN_BURST;
    loop {
        let (answered, took) = burst(bytes, PIECES).await;
        let took = took.saturating_sub(round_trip);
        let is_enough = took >= enough * 2 / 3;
        match answered {
            Ok(()) if !is_enough && bytes < MAX_BURST => {}
            Ok(()) => return Some(per_second(bytes as u64, took)),
            Err(CallError::Deadline) if is_enough => return Some(per_second(bytes as u64, took)),
            Err(_) => return None,
        }
        // Each burst delays log entries, so the size grows quickly, but only up to what the last burst predicts.
        let needed = bytes as u128 * enough.as_micros() / took.as_micros().max(1);
        bytes = MAX_BURST
            .min(bytes * 4)
            .min(needed.try_into().unwrap_or(usize::MAX));
    }
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    let rate = u128::from(bytes) * 1_000_000 / time.as_micros().max(1_000);
    rate.try_into().unwrap_or(u64::MAX)
}
