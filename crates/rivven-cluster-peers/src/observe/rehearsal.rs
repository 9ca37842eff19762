//! Trial renewals of the leader lease, called *rehearsals*. They let a node that has no lease yet show that it would be
//! able to renew a lease. A rehearsal succeeds if the node catches up with the controller's Raft log in time.

use std::sync::atomic::Ordering;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster_state::machine::ClusterState;
use rivven_raft::RaftNode;
use rivven_transport_rpc::internal::TransportParts as _;
use tokio::time::{Instant, sleep_until};

use crate::{
    fitness::{limits::Limits, renewals::REHEARSALS},
    peers::Peers,
};

/// Until this node has a lease, periodically tests whether it could renew a lease. Each test catches up with the
/// controller's Raft log. The tests may overlap, so that a slow test does not delay the next.
pub(super) async fn rehearse(peers: &Peers, node: &RaftNode<ClusterState>) {
    let context = &peers.context;
    let published = &peers.published;
    let renewals = &peers.renewals;
    let mut running = FuturesUnordered::new();
    let mut next = Instant::now();
    while !renewals.is_leased.load(Ordering::Relaxed) {
        tokio::select! {
            biased;
            Some(()) = running.next() => {}
            () = sleep_until(next) => {
                let asked = Instant::now();
                let within = Limits::current(published).renewal;
                next = context.transport.ticks().after(within / REHEARSALS);
                // Skip this trial of a lease renewal if a recent trial has succeeded.
                if renewals.age().is_some_and(|age| age < within / REHEARSALS * 3 / 2) {
                    continue;
                }
                running.push(async move {
                    if node.catch_up(within).await.is_ok() {
                        renewals.record(asked);
                    }
                });
            }
        }
    }
}
