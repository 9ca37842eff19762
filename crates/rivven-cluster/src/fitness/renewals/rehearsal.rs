//! Rehearsal of renewals, and the message about a lease that is not renewed.

use std::{sync::atomic::Ordering, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_raft::RaftNode;
use tokio::time::{Instant, sleep_until};

use super::REHEARSALS;
use crate::{fitness::limits::Limits, local_raft::LocalRaft, state::ClusterState};

/// Time after the limit for a renewal until the node reports a problem. By then it knows if the quorum is the cause.
const PROBLEM_DELAY: Duration = Duration::from_millis(1_500);

/// Rehearses renewals until the node has a lease. They overlap, so that a slow one delays no other.
pub(crate) async fn rehearse(raft: &LocalRaft, node: &RaftNode<ClusterState>) {
    let renewals = &raft.fitness.renewals;
    let (mut running, mut next) = (FuturesUnordered::new(), Instant::now());
    while !renewals.is_leased.load(Ordering::Relaxed) {
        tokio::select! {
            biased;
            Some(()) = running.next() => {}
            () = sleep_until(next) => {
                let (asked, within) = (Instant::now(), Limits::current(raft).renewal);
                next = asked + within / REHEARSALS;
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

impl LocalRaft {
    /// Message about a lease that is not renewed, unless another problem of this node explains it.
    pub(crate) fn lapsed_lease(&self) -> Option<String> {
        let limit = Limits::current(self).renewal;
        let is_lapsed = self.fitness.renewals.age()? >= limit + PROBLEM_DELAY;
        // A node names no leader while it has no quorum, or takes no part.
        let leader = self.get().filter(|_| is_lapsed)?.status().leader?;
        self.hung_disk().is_none().then(|| {
            format!(
                "this node has not renewed its lease within {limit:.1?}, so it can lead no partition: it does not get or \
                 apply the log of node {leader} in time; check the link between the two, and the load of this machine"
            )
        })
    }
}
