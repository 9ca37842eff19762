//! [`Renewals`]: the latest renewal of this node's lease.
//!
//! A node without duties holds no lease, but must follow the assignments all the same to count as a leader. It rehearses
//! the renewal, at a lower cost for the controller.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_raft::RaftNode;
use tokio::time::{Instant, sleep_until};

use super::Limits;
use crate::{local_raft::LocalRaft, state::ClusterState, sync::lock};

/// Rehearsals within the limit for a renewal while none succeeds. Every other one is left out after a success.
pub(super) const REHEARSALS: u32 = 10;

/// Time after the limit for a renewal until the node reports a problem. By then it knows if the quorum is the cause.
const PROBLEM_DELAY: Duration = Duration::from_millis(1_500);

/// Renewals of this node's lease.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Start of the latest successful renewal.
    latest: Mutex<Option<Instant>>,
    /// Whether the node has duties, and so a lease.
    is_leased: AtomicBool,
}

impl Renewals {
    /// Ends the rehearsals: from now on only renewals of the lease count.
    pub(crate) fn begin_lease(&self) {
        self.is_leased.store(true, Ordering::Relaxed);
    }

    /// Records a successful renewal that started at `asked`.
    pub(crate) fn record(&self, asked: Instant) {
        let mut latest = lock(&self.latest);
        *latest = latest.max(Some(asked));
    }

    /// Time since the start of the latest successful renewal.
    pub(super) fn age(&self) -> Option<Duration> {
        lock(&self.latest).map(|asked| asked.elapsed())
    }
}

/// Rehearses renewals until the node has a lease. They overlap, so that a slow one delays no other.
pub(super) async fn rehearse(raft: &LocalRaft, node: &RaftNode<ClusterState>) {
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
