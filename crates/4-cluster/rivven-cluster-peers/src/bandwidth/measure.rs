//! Measures the bandwidth of this node's link by sending echo calls to the voters, whenever [`LinkWatch`] asks for a
//! measurement.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::try_join_all, stream::FuturesUnordered};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft::{RaftNode, Role};
use rivven_transport::{CallCtx, CallError, Rejection, Router, Transport, methods};
use rivven_types::{NodeId, internal::lock};
use tokio::time::Instant;

use super::{CONFIRM_PAUSE, LinkWatch, bursts::Bursts, stalls};
use crate::{condition::MeasuredLink, distance, peers::Peers};

/// Interval at which the node observes its traffic and its delays, to decide whether to measure its link.
const INTERVAL: Duration = Duration::from_millis(500);

// A measurement that needs a confirmation must be due at the next observation.
const _: () = assert!(INTERVAL.as_millis() > CONFIRM_PAUSE.as_millis());

/// The node assumes that packets are queueing if its round trip to a quorum is this much longer than the shortest round
/// trip that it remembers.
const QUEUE: Duration = Duration::from_millis(10);

/// Amount by which the baseline round-trip time may rise at each observation. The baseline is the shortest round trip
/// that the node has seen. It must be able to rise, because otherwise it would stay too low forever after a change to a
/// longer network route.
const DRIFT: Duration = Duration::from_micros(50);

/// Number of concurrent calls into which a burst of echoes is split, so that both directions of the link are busy at
/// once.
const PIECES: usize = 16;

/// Timeout for measuring the rate to one voter.
const TIME_LIMIT: Duration = Duration::from_millis(1_500);

methods! {
    /// Returns the request unchanged. The call is sent with a higher priority than the log entries and proposals that
    /// are waiting for the link.
    Echo = 0x0224, "cluster.echo", Control, 65 << 10 => 65 << 10, Bytes => Bytes;
    /// Asks the receiving node to measure the bandwidth of its own link, by sending echo calls to the voters other than
    /// the caller. The answer is in bytes per second.
    AskBandwidth = 0x0225, "cluster.bandwidth", Control, 0 => 16, () => Option<u64>;
}

pub(crate) fn serve(router: &Router, peers: &Arc<Peers>) {
    let peers = Arc::downgrade(peers);
    let echoing = peers.clone();
    router.register::<Echo, _, _>(move |_caller, bytes| {
        if let Some(peers) = echoing.upgrade() {
            // The bytes have arrived, and are about to leave again.
            peers.echo_bytes.fetch_add(2 * bytes.len() as u64, Relaxed);
        }
        async { Ok(bytes) }
    });
    router.register::<AskBandwidth, _, _>(move |caller, ()| {
        let peers = peers.upgrade();
        async move {
            let Some(peers) = peers else { return Ok(None) };
            Ok::<_, Rejection>(rate_for(&peers, caller.peer.node).await)
        }
    });
}

/// Rate of this node's link, which `caller` compares with its own.
///
/// A voter gets a measurement of its own, because that measurement must leave out the link to the voter. Learners share
/// one measurement.
async fn rate_for(peers: &Peers, caller: NodeId) -> Option<u64> {
    let is_voter = peers.raft.get()?.status().voters.contains(&caller);
    let measure = rate(peers, caller, u64::MAX, Duration::MAX);
    if is_voter {
        measure.await
    } else {
        peers.rate_for_learners.get_or_measure(measure).await
    }
}

/// Measures this node's bandwidth when necessary, and stores the result for the node's reports. Never returns.
pub(crate) async fn watch(peers: &Peers, node: &RaftNode<ClusterState>) {
    let context = &peers.context;
    let mut watch = LinkWatch::new(Instant::now());
    let mut shortest = Duration::MAX;
    let mut stall = Duration::ZERO;
    let status = node.watch();
    loop {
        let traffic = observe_traffic(peers).await;
        let distance = distance::to_quorum(context, node);
        let round_trip = distance.map(|distance| Duration::from_millis(distance.round_trip_ms));
        shortest = round_trip.map_or(shortest, |now| now.min(shortest.saturating_add(DRIFT)));
        let has_queue = round_trip.is_some_and(|now| now >= shortest + QUEUE);
        let is_late = peers.are_writes_slow() || peers.is_lease_late();
        let node_id = context.local.node;
        // The link of a learner that leads nothing matters only if writes wait for it. All learners see delays when the
        // leader is busy or gone, and their echo calls would add to the load of the voters.
        let matters = peers.are_writes_slow()
            || status.leadership().role != Role::Learner
            || peers.published.read(|state| state.map().leaders_of(node_id) > 0);
        if watch.observe(Instant::now(), traffic, matters && has_queue, matters && is_late) {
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
            .and_then(|bandwidth| MeasuredLink::new(bandwidth, stall));
    }
}

/// Waits for [`INTERVAL`], and returns the bytes per second that this node has sent and received meanwhile.
///
/// Echo calls do not count. A burst of them is sized to fill a link, so the node would otherwise find its link full
/// whenever another node measures. It would then ask the other voters to measure, which would fill their links in turn.
async fn observe_traffic(peers: &Peers) -> u64 {
    let context = &peers.context;
    let begun = Instant::now();
    let bytes_before = context.transport.traffic();
    let echo_bytes_before = peers.echo_bytes.load(Relaxed);
    context.pause(INTERVAL).await;
    let bytes = context.transport.traffic().saturating_sub(bytes_before);
    let echo_bytes = peers.echo_bytes.load(Relaxed).saturating_sub(echo_bytes_before);
    per_second(bytes.saturating_sub(echo_bytes), begun.elapsed())
}

/// Asks the other voters to measure the bandwidth of their own links, and returns the rate that a majority of the
/// voters reach. Returns `None` if no majority reaches at least twice this node's rate `own`.
///
/// The voters are asked one after the other, so that their measurements do not disturb each other.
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
        // Stop asking as early as possible, because each measurement costs bandwidth. The result is known once a
        // majority of the voters has proved fast enough, or once such a majority has become impossible.
        let unasked = others().count() - asked;
        if rates.len() == needed || rates.len() + unasked < needed {
            break;
        }
        let rate = transport.call::<AskBandwidth>(voter, &(), CallCtx::timeout(TIME_LIMIT * 2));
        rates.extend(rate.await.ok().flatten().filter(|rate| *rate / 2 >= own));
    }
    rates.iter().copied().min().filter(|_| rates.len() == needed)
}

/// Measures the bandwidth of this node's link, as the sum of the rates to all other voters except `skipped`. These
/// rates are measured concurrently. Returns `None` if no rate can be measured. `shortest` is the round-trip time to a
/// quorum when no packets are queued.
///
/// The measurement stops as soon as the sum reaches `sufficient`. Waiting for the slowest voter would fill that voter's
/// link with echo calls for a long time. It would also delay a measurement that the slow voter requests from this node,
/// because a node runs only one measurement at a time.
async fn rate(peers: &Peers, skipped: NodeId, sufficient: u64, shortest: Duration) -> Option<u64> {
    let _alone = peers.measuring.lock().await;
    let context = &peers.context;
    // Target duration of one burst of echo calls. A burst delays the Raft heartbeats that are sent after it, so it must
    // be much shorter than the election timeout.
    let enough = Duration::from_millis((context.config.election_timeout_ms.start / 6).min(100));
    let voters = peers.raft.get()?.status().voters.into_iter();
    let others =
        voters.filter(|voter| ![context.local.node, skipped].contains(voter) && !peers.is_gone(*voter));
    let rates = others.map(|voter| rate_to(peers, voter, enough, shortest, sufficient));
    let mut rates = rates.collect::<FuturesUnordered<_>>();
    let mut sum = None;
    while sum < Some(sufficient)
        && let Some(rate) = rates.next().await
    {
        sum = [sum, rate].into_iter().flatten().reduce(u64::saturating_add);
    }
    sum
}

/// Measures the bandwidth to `node` in bytes per second, by sending [`Bursts`] of echo calls. `enough` is the target
/// duration of a burst, not counting the round-trip time. `shortest` and `sufficient` are those of [`rate`].
///
/// Returns `None` if the node does not answer. Also returns `None` if the node is so far away that the duration of a
/// burst would reflect the latency instead of the bandwidth.
async fn rate_to(
    peers: &Peers,
    node: NodeId,
    enough: Duration,
    shortest: Duration,
    sufficient: u64,
) -> Option<u64> {
    let deadline = Instant::now() + TIME_LIMIT;
    let burst = async |bytes: usize, pieces: usize| {
        let begun = Instant::now();
        let piece = Bytes::from(vec![0; bytes / pieces]);
        let echoes = (0..pieces).map(|_| echo(peers, node, &piece, deadline));
        (try_join_all(echoes).await.map(drop), begun.elapsed())
    };
    let mut round_trip = Duration::MAX;
    for _ in 0..2 {
        let (answered, took) = burst(0, 1).await;
        round_trip = answered.ok().map(|()| took.min(round_trip))?;
    }
    // Choose a round-trip time that is short enough for a bandwidth measurement, or give up because the node is too far
    // away. Try the `round_trip` just measured first. It may be inflated by packets that queue on a slow link, so fall
    // back to `shortest`, the round-trip time without queueing.
    let path = [round_trip, shortest]
        .into_iter()
        .find(|time| *time <= enough * 3 / 2)?;
    // Make the target duration of a burst at least three round trips. While a connection is still ramping up its
    // sending rate, even a small burst takes a few round trips. A shorter burst would measure that ramp-up instead of
    // the link.
    let mut bursts = Bursts::new(enough.max(path * 3), sufficient);
    loop {
        let (answered, took) = burst(bursts.bytes(), PIECES).await;
        let took = took.saturating_sub(round_trip);
        let rate = per_second(bursts.bytes() as u64, took);
        match (answered, bursts.after(took)) {
            (Ok(()), Some(next)) => bursts = next,
            (Ok(()), None) => return Some(rate),
            (Err(CallError::Deadline), _) if bursts.is_long_enough(took) => return Some(rate),
            (Err(_), _) => return None,
        }
    }
}

/// Sends `piece` to `node` and waits for its return. Counts the bytes of both directions as echo bytes.
async fn echo(peers: &Peers, node: NodeId, piece: &Bytes, deadline: Instant) -> Result<(), CallError> {
    let transport = &peers.context.transport;
    peers.echo_bytes.fetch_add(piece.len() as u64, Relaxed);
    let returned = transport
        .call::<Echo>(node, piece, CallCtx::until(deadline))
        .await?;
    peers.echo_bytes.fetch_add(returned.len() as u64, Relaxed);
    Ok(())
}

fn per_second(bytes: u64, time: Duration) -> u64 {
    let rate = u128::from(bytes) * 1_000_000 / time.as_micros().max(1_000);
    rate.try_into().unwrap_or(u64::MAX)
}
