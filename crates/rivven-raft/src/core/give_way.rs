//! Silences a leader that reaches no quorum, so that the others can elect a new one.
//!
//! A follower that hears its leader neither stands for election nor votes. A leader that reaches only a minority would
//! so keep it from joining a majority. The core's own remedy (`quorum_loss_probe_interval`) stops heartbeats one lease
//! after the last answer, also if all disks are merely slow, and does not stop appends. Here a leader without answers
//! first asks the voters with a call that needs no disk and renews no lease. A voter whose round trip exceeds the lease
//! can never confirm the leader, and does not count as reached.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::{Instant as _, ServerState, async_runtime::watch::WatchReceiver};
use rivven_raft_client::config::Timing;
use rivven_transport_rpc::{CallCtx, Transport};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until};

use crate::{
    status::Metrics,
    types::{Membership, Vote, is_quorum},
    wire::QuorumAge,
};

/// Shortest unit of the times here; otherwise it is one lease. Disks and hosts stall equally long under every timing.
const MIN_STEP: Duration = Duration::from_millis(400);

/// Shortest pause of a leader, which outlasts the election timeout of followers with the profile `wan`.
const MIN_PAUSE: Duration = Duration::from_millis(4_400);

/// Term in which this node, as its leader, sends neither heartbeats nor entries; 0 if there is none.
#[derive(Debug, Default)]
pub(crate) struct Silence(AtomicU64);

impl Silence {
    /// Whether the leader with `vote` is silent at present.
    pub(crate) fn applies_to(&self, vote: &Vote) -> bool {
        self.0.load(Ordering::Relaxed) == vote.leader_id().term
    }

    fn set(&self, term: Option<u64>) {
        self.0.store(term.unwrap_or(0), Ordering::Relaxed);
    }
}

/// Whether a leader that no quorum confirms is silent, after it has `reached` a quorum, or not, for `lasted`.
///
/// Without a quorum it speaks briefly now and then, to learn of its successor. With one it waits for their disks, and
/// then pauses for long enough for an election, because those disks may hang.
fn is_silent(reached: bool, lasted: Duration, lease: Duration) -> bool {
    let step = lease.max(MIN_STEP);
    let is_in_first = |first: Duration, second: Duration| {
        lasted.as_millis() % (first + second).as_millis() < first.as_millis()
    };
    match reached {
        true => !is_in_first(step * 8, MIN_PAUSE.max(step * 4)),
        false => is_in_first(step * 11, step),
    }
}

/// Term and members of a leader that no quorum has confirmed for `lease`; `None` for any other node.
fn unconfirmed(metrics: &Metrics, lease: Duration) -> Option<(u64, Membership)> {
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let is_unconfirmed = metrics.state == ServerState::Leader
        && metrics
            .last_quorum_acked
            .is_none_or(|acked| acked.elapsed() >= lease)
        && !is_quorum(membership, |voter| voter == metrics.id);
    is_unconfirmed.then(|| (metrics.current_term, membership.clone()))
}

/// Sets `silence` as long as the core runs.
pub(crate) async fn give_way(metrics: Metrics, transport: Transport, timing: Timing, silence: Arc<Silence>) {
    loop {
        transport.ticks().sleep(timing.lease() / 2).await;
        if let Some((term, _)) = unconfirmed(&metrics, timing.lease()) {
            ask_voters(&metrics, &transport, timing, (term, &silence)).await;
            silence.set(None);
        }
    }
}

/// Asks the voters at the heartbeat interval and sets `silence` by their answers, until a quorum confirms this leader
/// or its term ends.
async fn ask_voters(
    metrics: &Metrics,
    transport: &Transport,
    timing: Timing,
    (term, silence): (u64, &Silence),
) {
    let local = transport.local().node;
    let lease = timing.lease();
    let begun = Instant::now();
    let step = lease.max(MIN_STEP);
    let is_far = |voter| transport.link(voter).is_some_and(|link| link.round_trip >= step);
    // A far voter counts for a short time only, in which a burst of traffic would pass.
    let answer_timeout = |voter| match is_far(voter) {
        true => step * 3,
        false => transport.answer_timeout(voter, step * 2),
    };
    let ask = |voter| async move {
        let ctx = CallCtx::timeout(answer_timeout(voter));
        let answer = transport.call::<QuorumAge>(voter, &(), ctx).await;
        (voter, answer.is_ok())
    };
    let mut asked = FuturesUnordered::new();
    let mut answered = BTreeMap::<NodeId, Instant>::new();
    let mut reached = true;
    let mut since = begun;
    let mut next = begun;
    while let Some((_, members)) = unconfirmed(metrics, lease).filter(|(now, _)| *now == term) {
        let is_heard = |voter| {
            voter == local || answered.get(&voter).unwrap_or(&begun).elapsed() < answer_timeout(voter)
        };
        if is_quorum(&members, is_heard) != reached {
            (reached, since) = (!reached, Instant::now());
            if !reached {
                tracing::info!(
                    node_id = local,
                    term,
                    "this leader reaches no quorum; giving way to another"
                );
            }
        }
        silence.set(is_silent(reached, since.elapsed(), lease).then_some(term));
        tokio::select! {
            biased;
            Some((voter, answers)) = asked.next() => if answers && !is_far(voter) {
                answered.insert(voter, Instant::now());
            },
            () = sleep_until(next) => {
                next = Instant::now() + timing.heartbeat().max(step / 4);
                asked.extend(members.voter_ids().filter(|voter| *voter != local).map(ask));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_waits_for_slow_disks_but_not_for_cut_links_and_is_never_silent_for_good() {
        let phases = |reached, lease_ms| {
            let silent = |step| is_silent(reached, MIN_STEP * step, Duration::from_millis(lease_ms));
            (0..21)
                .map(|step| if silent(step) { '.' } else { 'H' })
                .collect::<String>()
        };
        assert_eq!(phases(false, 400), "...........H.........");
        assert_eq!(phases(true, 400), "HHHHHHHH...........HH");
        assert_eq!(phases(true, 120), phases(true, 400));
        assert_eq!(phases(true, 1_600), "HHHHHHHHHHHHHHHHHHHHH");
    }
}
