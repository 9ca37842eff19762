//! Trial renewals of the leader lease, called *rehearsals*. They let a node that leads nothing show that it would be
//! able to renew a lease. A rehearsal succeeds if the node catches up with the controller's Raft log in time.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft::RaftNode;
use tokio::time::Instant;

use crate::{
    fitness::{
        limits::Limits,
        renewals::{LeaseUse, REHEARSALS},
    },
    peers::Peers,
    renewal_timer::{Due, RenewalTimer},
};

/// While this node renews no lease, periodically tests whether it could. Each test catches up with the controller's
/// Raft log. The tests may overlap, so that a slow test does not delay the next. Never returns.
pub(super) async fn rehearse(peers: &Peers, node: &RaftNode<ClusterState>) {
    let context = &peers.context;
    let renewals = &peers.renewals;
    let mut running = FuturesUnordered::new();
    let mut timer = RenewalTimer::new(node.watch());
    let mut previous: Option<Instant> = None;
    loop {
        let due = tokio::select! {
            biased;
            Some(()) = running.next() => continue,
            due = timer.due() => due,
        };
        let asked = Instant::now();
        let within = Limits::current(&peers.published).renewal;
        let step = within / REHEARSALS;
        timer.schedule(context.transport.ticks().after(step));
        // A rehearsal without an answer may be lost. It is repeated sooner, but only while a controller is there.
        let since_previous = previous.map_or(Duration::MAX, |previous| previous.elapsed());
        let has_succeeded = renewals.age().is_some_and(|age| age <= since_previous);
        let is_repeat = !has_succeeded && !running.is_empty() && renewals.was_polled_within(step * 3);
        let is_due = due == Due::LeaderChanged || is_repeat || since_previous >= step * 3 / 2;
        if is_due && needs_rehearsals(peers) {
            previous = Some(asked);
            running.push(async move {
                if node.catch_up_once(within).await.is_ok() {
                    renewals.record(asked);
                }
            });
        }
    }
}

fn needs_rehearsals(peers: &Peers) -> bool {
    match peers.renewals.lease_use() {
        LeaseUse::NoDuties => true,
        // A node whose log is abandoned can renew no lease, so it must not get partitions back.
        LeaseUse::LeadsNothing => peers.context.abandonment().is_none(),
        LeaseUse::Renewed => false,
    }
}
