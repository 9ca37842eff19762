//! Leader lease: lets a leader verify locally that no other node can lead.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster_client::Lapsed;
use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_partition::{LeaderEpoch, PartitionMap, Start};
use rivven_raft::{Consistency, ReadError};
use rivven_types::NodeId;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::replica::PartitionKey;

/// Default time that a leader may act after a quorum last confirmed its leadership.
///
/// A successor waits this long plus a tenth, unless the leader has released the partition or its process is known to
/// have ended. The controller replaces the default by a lease that fits the
/// election timeout, and the setting `leader-lease-ms` can lengthen it.
pub const LEADER_LEASE: Duration = Duration::from_millis(rivven_partition::LEADER_LEASE_MS);

/// Renewals within one lease. A lease exceeds the longest election timeout by one renewal interval.
const RENEWALS: u32 = 5;

/// Result of the last renewal.
#[derive(Debug)]
struct LeaseGrant {
    /// Start of the renewal.
    asked: Instant,
    until: Instant,
    /// Assignments from the renewal's read, including everything committed before the read began.
    map: PartitionMap,
}

/// Lease of this process, shared by all its leaderships.
///
/// A successor is elected by a committed command. A renewal that starts after the commit reads the command and grants
/// nothing. A renewal that started before the commit expires at most one lease length later, and the successor waits
/// that long from when it learns of the command. Clocks of different nodes are never compared.
#[derive(Debug)]
pub(crate) struct Lease {
    granted: ArcSwapOption<LeaseGrant>,
    /// Set when the node ends. Other nodes may lead from then on, whatever the remaining time of the lease.
    ended: AtomicBool,
    /// Highest generation that has granted a leadership which the program has opened.
    opened: AtomicU64,
    wanted: Notify,
    renewals: watch::Sender<u64>,
}

impl Lease {
    pub(super) fn new() -> Self {
        Self {
            granted: ArcSwapOption::empty(),
            ended: AtomicBool::new(false),
            opened: AtomicU64::new(0),
            wanted: Notify::new(),
            renewals: watch::Sender::new(0),
        }
    }

    /// Ends the lease permanently.
    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Time until which `me` may act as the leader of `epoch`. `since` is the generation that granted the leadership.
    pub(super) fn check(
        &self,
        (topic, partition): PartitionKey,
        me: Start,
        (epoch, since): (LeaderEpoch, u64),
    ) -> Result<Instant, Lapsed> {
        let granted = self.granted.load();
        let granted = granted.as_ref().ok_or(Lapsed::Unconfirmed)?;
        let found = granted.map.partition_of(topic, partition);
        let leads = found
            .is_some_and(|found| found.leader_epoch() == epoch && found.leader_start() == Some(me))
            || rivven_types::internal::is_planted("ignored-successor");
        match leads {
            true if Instant::now() < granted.until || rivven_types::internal::is_planted("endless-lease") => {
                Ok(granted.until)
            }
            // The map that was read is newer than the leadership, and names another leader or none.
            false if granted.map.generation() >= since => Err(Lapsed::Superseded),
            true | false => Err(Lapsed::Unconfirmed),
        }
    }

    /// Grants the lease of a renewal that started at `asked` and read `map`, unless a later one has ended first.
    fn grant(&self, asked: Instant, map: PartitionMap) {
        if self
            .granted
            .load()
            .as_ref()
            .is_none_or(|known| known.asked <= asked)
        {
            let until = asked + length(&map);
            self.granted
                .store(Some(Arc::new(LeaseGrant { asked, until, map })));
            self.renewals.send_modify(|count| *count += 1);
        }
    }

    /// Whether `node` must renew the lease, if `current` is its map.
    ///
    /// Renewals go on until one has read that the node leads nothing. Only that tells [`Self::check`] that the last
    /// leadership is superseded, and not merely unconfirmed.
    fn is_needed(&self, node: NodeId, current: &PartitionMap) -> bool {
        let granted = self.granted.load();
        let read = granted.as_ref().map(|granted| &granted.map);
        let has_unread_leadership =
            read.map_or(0, PartitionMap::generation) < self.opened.load(Ordering::Acquire);
        has_unread_leadership || read.into_iter().chain([current]).any(|map| map.owns_any(node))
    }

    /// Requests a renewal for a leadership that the generation `since` has granted. Returns a receiver that is notified
    /// of renewals.
    pub(super) fn renew_soon(&self, since: u64) -> watch::Receiver<u64> {
        self.opened.fetch_max(since, Ordering::AcqRel);
        let renewals = self.renewals.subscribe();
        self.wanted.notify_one();
        renewals
    }
}

/// Renews the lease while this node leads partitions, until the node stops. Renewals overlap, so that neither a long
/// round trip nor a lost message leaves a gap; their time limit bounds their number.
pub(super) async fn renew(
    raft: Arc<RaftHandle>,
    published: Arc<Published>,
    peers: Arc<Peers>,
    lease: Arc<Lease>,
    node_id: NodeId,
) {
    let peers = &*peers;
    let lease = &*lease;
    let node = &raft.started().await;
    let mut changes = published.subscribe();
    let mut running = FuturesUnordered::new();
    let mut timer = Peers::renewal_timer(node);
    loop {
        changes.mark_unchanged();
        let is_needed = published.read(|state| lease.is_needed(node_id, state.map()));
        peers.set_renews_lease(is_needed);
        tokio::select! {
            biased;
            Some(renewed) = running.next() => {
                if let Err(error) = &renewed {
                    tracing::debug!(node_id, %error, "the leader lease was not renewed");
                }
                timer.handle_result(Result::is_ok(&renewed));
                continue;
            }
            () = lease.wanted.notified(), if running.is_empty() => {}
            _ = timer.due(), if is_needed => {}
            Ok(()) = changes.changed(), if !is_needed => continue,
        }
        // Read every time: a slow quorum gets longer leases.
        let known = published.read(|state| length(state.map()));
        // Taken before the read starts, since the read may miss commands committed after this moment.
        let asked = Instant::now();
        timer.schedule(asked + known / RENEWALS);
        running.push(async move {
            // A later answer would grant nothing.
            node.read_barrier_once(known).await?;
            let map = node.read(Consistency::Stale, |state| state.partitions.map().clone());
            lease.grant(asked, map.await?.value);
            peers.renewed(asked);
            Ok::<(), ReadError>(())
        });
    }
}

fn length(map: &PartitionMap) -> Duration {
    Duration::from_millis(map.leader_lease_ms())
}
