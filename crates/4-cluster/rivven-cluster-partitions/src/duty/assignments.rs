//! [`Assignments`]: state shared by all duties of one node.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rivven_cluster_client::Lapsed;
use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle, status::Stage};
use rivven_partition::{LeaderEpoch, PartitionMap, Start};
use rivven_transport::TaskGroup;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    FailureCause,
    conditions::{Conditions, Flags},
    lease::{self, Lease},
    replica::PartitionKey,
    report::{self, Report},
};

/// Lease, reports and known partitions of this node.
#[derive(Debug)]
pub(crate) struct Assignments {
    /// This process.
    pub(crate) me: Start,
    pub(super) lease: Arc<Lease>,
    pub(super) reports: mpsc::Sender<Report>,
    pub(super) published: Arc<Published>,
    pub(super) stage: watch::Receiver<Stage>,
    /// Notifies of failures, repairs and resignations.
    pub(crate) conditions: watch::Sender<Conditions>,
    /// Set when a shutdown asks the followers to end.
    pub(super) follows_ended: AtomicBool,
}

impl Assignments {
    /// Creates the shared state and spawns the tasks that renew the lease and send reports.
    pub(super) fn open(
        (raft, published, context): (&Arc<RaftHandle>, &Arc<Published>, &Context),
        peers: &Arc<Peers>,
        tasks: &TaskGroup,
    ) -> Arc<Self> {
        let me = context.start();
        let (reports, asked) = mpsc::channel(report::MAX_WAITING);
        let lease = Arc::new(Lease::new());
        tasks.spawn_loop(
            "partition-lease",
            lease::renew(
                Arc::clone(raft),
                Arc::clone(published),
                Arc::clone(peers),
                Arc::clone(&lease),
                me.node,
            ),
        );
        tasks.spawn_loop("replica-reports", report::run(Arc::clone(raft), me, asked));
        Arc::new(Self {
            me,
            lease,
            reports,
            published: Arc::clone(published),
            stage: context.subscribe_stage(),
            conditions: watch::Sender::default(),
            follows_ended: AtomicBool::new(false),
        })
    }

    pub(crate) fn fail(&self, key: PartitionKey, cause: FailureCause, reason: &str) {
        self.conditions
            .send_modify(|conditions| conditions.fail(key, cause, reason));
    }

    /// Ends every [`Follow`](super::Follow), and wakes the calls that wait for that.
    pub(crate) fn end_follows(&self) {
        self.follows_ended.store(true, Ordering::Release);
        self.conditions.send_modify(|_| {});
    }

    /// Changes the conditions without a notification.
    pub(crate) fn quietly<T: Default>(&self, change: impl FnOnce(&mut Conditions) -> T) -> T {
        let mut result = T::default();
        self.conditions.send_if_modified(|conditions| {
            result = change(conditions);
            false
        });
        result
    }

    /// Flags for a new duty of a partition.
    pub(super) fn flags(&self, key: PartitionKey) -> Arc<Flags> {
        self.quietly(|conditions| Some(conditions.flags(key)))
            .unwrap_or_default()
    }

    /// Time until which this process may act as the leader of `epoch`. `since` is the generation that granted the
    /// leadership, or `None` while the program has not opened it.
    pub(super) fn check(
        &self,
        key: PartitionKey,
        flags: &Flags,
        epoch: LeaderEpoch,
        since: Option<u64>,
    ) -> Result<Instant, Lapsed> {
        if flags.released_epoch.load(Ordering::Acquire) >= epoch.0
            && !rivven_types::internal::is_planted("acts-after-release")
        {
            return Err(Lapsed::Released);
        }
        if self.lease.has_ended() {
            return Err(Lapsed::Stopped);
        }
        if flags.has_failed() {
            return Err(Lapsed::Failed);
        }
        self.lease
            .check(key, self.me, (epoch, since.ok_or(Lapsed::NotOpen)?))
    }

    pub(crate) fn map(&self) -> PartitionMap {
        self.published.read(|state| state.map().clone())
    }

    /// Waits until the map has this start, and so everything that was committed before it.
    pub(crate) async fn registered(&self) {
        let start = |map: &PartitionMap| Some(map.node(self.me.node)?.registration.start());
        self.map_shows(|map| start(map) == Some(self.me)).await;
    }

    pub(super) async fn map_shows(&self, holds: impl Fn(&PartitionMap) -> bool) {
        let mut changes = self.published.subscribe();
        // The sender is part of `published`, so waiting cannot fail.
        let _ = changes
            .wait_for(|_| self.published.read(|state| holds(state.map())))
            .await;
    }
}
