//! Rehearsal of renewals, and the message about a lease that is not renewed.

use std::sync::atomic::Ordering;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster_runtime::local_raft::{Limits, LocalRaft};
use rivven_cluster_state::machine::ClusterState;
use rivven_raft::RaftNode;
use tokio::time::{Instant, sleep_until};

/// Rehearses renewals until the node has a lease. They overlap, so that a slow one delays no other.
pub(crate) async fn rehearse(raft: &LocalRaft, node: &RaftNode<ClusterState>) {
    let renewals = &raft.fitness.renewals;
    let (mut running, mut next) = (FuturesUnordered::new(), Instant::now());
    while !renewals.is_leased.load(Ordering::Relaxed) {
        tokio::select! {
            biased;
            Some(()) = running.next() => {}
            () = sleep_until(next) => {
                let (asked, within) = (Instant::now(), Limits::current(&raft.published).renewal);
                next = raft.context.transport.ticks().after(within / REHEARSALS);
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

/// Rehearsals within the limit for a renewal while none succeeds. Every other one is left out after a success.
pub(super) const REHEARSALS: u32 = 10;
