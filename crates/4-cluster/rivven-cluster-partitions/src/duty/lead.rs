//! [`Lead`]: leadership of a partition, with its fencing and its reports of in-sync replicas.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster_client::Lapsed;
use rivven_cluster_runtime::status::Stage;
use rivven_partition::{LeaderEpoch, NodeStatus, PartitionState, Start};
use rivven_types::{NodeId, PeerAddr, internal::lock};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until},
};

use super::{
    assignments::Assignments,
    conditions::Flags,
    replica::Replica,
    report::{Report, ReportContent, ReportError, ReportResult},
};

/// Minimum interval at which a leader is told of late replicas.
const LATE_INTERVAL: Duration = Duration::from_millis(50);

/// Time for which a leader is not told of a late replica on a draining node. Such a node may have left the in-sync set
/// because it is about to stop.
const DRAINING_HOLD: Duration = Duration::from_secs(1);

/// Leadership of a partition. Clones share their state.
#[doc = include_str!("lead.md")]
#[derive(Clone)]
pub struct Lead(pub(super) Arc<Leadership>);

pub(super) struct Leadership {
    pub(super) replica: Replica,
    pub(super) epoch: LeaderEpoch,
    /// Generation of the assignments that granted the leadership.
    pub(super) since: u64,
    pub(super) open: AtomicBool,
    /// Replicas named in reports that are pending or have an unknown outcome; they may be in sync.
    pub(super) pending: Mutex<Pending>,
    pub(super) flags: Arc<Flags>,
    pub(super) assignments: Arc<Assignments>,
}

/// Proof that this process, and no other, leads a partition. From [`Lead::check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    epoch: LeaderEpoch,
    until: Instant,
}

impl Fence {
    /// Fencing token: higher than that of every earlier leader. Receivers must reject tokens lower than the highest one
    /// that they have seen.
    #[must_use]
    pub const fn epoch(self) -> LeaderEpoch {
        self.epoch
    }

    /// Remaining validity of the proof. The underlying lease is renewed automatically.
    #[must_use]
    pub fn remaining(self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }
}

impl Lead {
    /// Partition that is led.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.0.replica
    }

    /// This process.
    #[must_use]
    pub fn me(&self) -> Start {
        self.0.assignments.me
    }

    /// Address that `node` registered under `name`, from `endpoints` of its configuration.
    #[must_use]
    pub fn endpoint(&self, node: NodeId, name: &str) -> Option<PeerAddr> {
        let endpoint = |state: &PartitionState| {
            let node = state.map().node(node)?;
            node.registration.endpoints.get(name).cloned()
        };
        self.0.assignments.published.read(endpoint)
    }

    /// Fencing token of this leadership.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.0.epoch
    }

    /// Marks the partition as open and waits until a quorum confirms the leadership.
    ///
    /// Cancel safety: the partition remains open; [`Self::check`] tells whether the leadership is confirmed.
    ///
    /// # Errors
    /// The leadership is over.
    pub fn ready(&self) -> impl Future<Output = Result<Fence, Lapsed>> + Send {
        self.open();
        let assignments = &self.0.assignments;
        async move {
            let mut stage = assignments.stage.clone();
            loop {
                let mut renewals = assignments.lease.renew_soon(self.0.since);
                match self.check() {
                    Err(Lapsed::Unconfirmed) => {}
                    result => return result,
                }
                tokio::select! {
                    biased;
                    _ = stage.wait_for(|stage| *stage == Stage::Stopped) => return Err(Lapsed::Stopped),
                    _ = renewals.changed() => {}
                }
            }
        }
    }

    /// Marks the partition as open.
    pub(crate) fn open(&self) {
        if !self.0.open.swap(true, Ordering::AcqRel) {
            *lock(&self.0.flags.opened) = Some((self.0.epoch, self.0.since));
        }
        drop(self.0.assignments.lease.renew_soon(self.0.since));
    }

    /// Checks that this process, and no other, leads the partition now. Local, takes tens of nanoseconds.
    ///
    /// Check before accepting a write, and again before acknowledging it, after the in-sync replicas have it. The
    /// guarantee rests on a lease ([`LEADER_LEASE`](crate::LEADER_LEASE)): a quorum confirmed the leadership within it,
    /// and no successor starts before it expires. The lease ends with the node: afterwards every check fails, even if
    /// this process starts the node again. Clock rates may differ by at most a tenth; the clocks need not show the same
    /// time. A process may be delayed after a check, so receivers of its writes must reject epochs below the highest
    /// one that they have seen.
    ///
    /// # Errors
    /// [`Lapsed`] tells whether the leadership can be confirmed again.
    pub fn check(&self) -> Result<Fence, Lapsed> {
        let lead = &*self.0;
        let epoch = lead.epoch;
        let since = lead.open.load(Ordering::Acquire).then_some(lead.since);
        let until = lead
            .assignments
            .check(lead.replica.key(), &lead.flags, epoch, since)?;
        Ok(Fence { epoch, until })
    }

    /// Checks that a write may be acknowledged: this process leads, every in-sync replica has the write, and there are
    /// at least `min-in-sync-replicas` of them. `have` names the replicas that have it, besides this one.
    ///
    /// # Errors
    /// [`Lapsed::NotReplicated`] and [`Lapsed::TooFewInSync`] tell what is missing. The write may succeed later, and it
    /// may survive without an acknowledgement. Other errors are those of [`Self::check`].
    pub fn acknowledge(&self, have: &[Start]) -> Result<Fence, Lapsed> {
        self.check()?;
        let lacks = |start: &Start| *start != self.me() && !have.contains(start);
        if self.in_sync().iter().any(lacks) && !rivven_types::internal::is_planted("early-acknowledgement") {
            return Err(Lapsed::NotReplicated);
        }
        let (topic, partition) = self.0.replica.key();
        let enough = self.0.assignments.published.read(|state| {
            let map = state.map();
            let found = map.partition_of(topic, partition)?;
            let needed = map.topic_of(topic)?.min_in_sync(found);
            Some(
                found.in_sync_starts().count() >= needed
                    || rivven_types::internal::is_planted("below-minimum"),
            )
        });
        match enough {
            Some(true) => self.check(),
            Some(false) => Err(Lapsed::TooFewInSync),
            None => Err(Lapsed::Superseded),
        }
    }

    /// Replicas in order of preference as known to this node, including itself, each with its current start. Replicas
    /// that are being added come last.
    #[must_use]
    pub fn replicas(&self) -> Vec<Start> {
        let (topic, partition) = self.0.replica.key();
        self.0.assignments.published.read(|state| {
            let map = state.map();
            let found = map.partition_of(topic, partition);
            let nodes = found.into_iter().flat_map(rivven_partition::Partition::replicas);
            nodes
                .filter_map(|node| map.node(node).map(|node| node.registration.start()))
                .collect()
        })
    }

    /// Replicas that are, or may be, in sync, including this one. Acknowledge only data that all of them have.
    ///
    /// Includes the recorded in-sync replicas and those named in calls of [`Self::report`] that may have been recorded
    /// since, so that a later leader has all acknowledged data.
    #[must_use]
    pub fn in_sync(&self) -> Vec<Start> {
        let (topic, partition) = self.0.replica.key();
        let pending = lock(&self.0.pending).starts();
        self.0.assignments.published.read(|state| {
            let found = state.map().partition_of(topic, partition);
            let mut starts: Vec<Start> = found
                .into_iter()
                .flat_map(rivven_partition::Partition::in_sync_starts)
                .collect();
            let more = pending.into_iter().filter(|start| !starts.contains(start));
            let more: Vec<Start> = more.collect();
            starts.extend(more);
            if rivven_types::internal::is_planted("forgotten-replica") {
                starts.truncate(2);
            }
            starts
        })
    }

    /// Waits until replicas on running nodes are neither in sync nor failed, and returns them. Returns `None` once this
    /// leadership is over.
    ///
    /// Send them everything, then [`report`](Self::report) them. Returns at most every 50 ms, so that a loop can try
    /// again. If all of them are on draining nodes, it returns a second later, because a node leaves the in-sync sets
    /// before it stops.
    pub async fn late(&self) -> Option<Vec<Start>> {
        sleep(LATE_INTERVAL).await;
        let assignments = &self.0.assignments;
        let mut changes = assignments.published.subscribe();
        let mut held_until = None;
        loop {
            let late = self.late_replicas()?;
            let until = held_until.unwrap_or_else(|| Instant::now() + DRAINING_HOLD);
            let is_due = |status| status != NodeStatus::Draining || Instant::now() >= until;
            if late.iter().any(|(_, status)| is_due(*status)) {
                return Some(late.into_iter().map(|(start, _)| start).collect());
            }
            held_until = (!late.is_empty()).then_some(until);
            let mut stage = assignments.stage.clone();
            tokio::select! {
                biased;
                _ = stage.wait_for(|stage| *stage == Stage::Stopped) => return None,
                changed = changes.changed() => changed.ok()?,
                () = sleep_until(until), if held_until.is_some() => {}
            }
        }
    }

    /// Replicas on running nodes that are neither in sync nor failed, each with the status of its node. `None` once this
    /// leadership is over.
    fn late_replicas(&self) -> Option<Vec<(Start, NodeStatus)>> {
        let (topic, partition) = self.0.replica.key();
        let in_sync = self.in_sync();
        self.0.assignments.published.read(|state| {
            let map = state.map();
            let found = map.partition_of(topic, partition)?;
            let leads = found.leader_epoch() == self.0.epoch && found.leader_start() == Some(self.me());
            let leads = leads && !self.0.flags.has_failed();
            let usable = found
                .replicas()
                .filter(|node| found.failed().all(|failed| failed != *node));
            let nodes = usable.filter_map(|node| map.node(node));
            let running = nodes.filter(|node| node.status != NodeStatus::Down);
            let starts = running.map(|node| (node.registration.start(), node.status));
            leads.then(|| starts.filter(|(start, _)| !in_sync.contains(start)).collect())
        })
    }

    /// Reports the in-sync replicas: those that have all acknowledged data, each with the start under which they
    /// received it. The leader is always included. Returns once the report is durable on a quorum and visible on this
    /// node.
    ///
    /// Remove a replica before acknowledging data that it lacks. Add one once it has everything, and from the call on
    /// send it all acknowledged data ([`Self::in_sync`] includes it from then on). Reports of several partitions are
    /// batched. A recorded start whose node has restarted since is left out, so [`Self::in_sync`] can be passed on.
    /// The controller removes a replica again while its node counts as down, so add those that [`Self::late`] names.
    ///
    /// Cancel safety: a report whose future is dropped may still take effect and has an unknown outcome.
    ///
    /// # Errors
    /// [`ReportError`].
    pub fn report<'a>(
        &'a self,
        in_sync: &[Start],
    ) -> impl Future<Output = Result<(), ReportError>> + Send + use<'a> {
        let lead = &*self.0;
        let in_sync = in_sync.to_vec();
        // Registered before the first poll, since acknowledgements may happen while the report waits.
        let id = lock(&lead.pending).begin(&in_sync);
        async move {
            let mut changed = lead.assignments.published.subscribe();
            let result = lead.send(ReportContent::InSync(in_sync)).await;
            if let Ok(Some(generation)) = result {
                let mut stage = lead.assignments.stage.clone();
                tokio::select! {
                    biased;
                    _ = changed.wait_for(|known| *known >= generation) => {}
                    _ = stage.wait_for(|stage| *stage == Stage::Stopped) => return Err(ReportError::Stopped),
                }
            }
            lock(&lead.pending).end(id, &result);
            result.map(drop)
        }
    }
}

/// Reports that are pending or have an unknown outcome, oldest first.
#[derive(Debug, Default)]
pub(super) struct Pending {
    next: u64,
    reports: Vec<(u64, Vec<Start>)>,
}

impl Pending {
    fn begin(&mut self, in_sync: &[Start]) -> u64 {
        let id = self.next;
        self.next += 1;
        self.reports.push((id, in_sync.to_vec()));
        id
    }

    fn end(&mut self, id: u64, result: &ReportResult) {
        match result {
            // Earlier reports have taken effect, or are refused because the partition has changed.
            Ok(Some(_)) => self.reports.retain(|(of, _)| *of > id),
            Err(ReportError::Unknown { .. } | ReportError::Stopped) => {}
            Ok(None) | Err(_) => self.reports.retain(|(of, _)| *of != id),
        }
    }

    fn starts(&self) -> BTreeSet<Start> {
        let named = self.reports.iter().flat_map(|(_, starts)| starts);
        named.copied().collect()
    }
}

impl fmt::Debug for Lead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Lead").field(&self.0).finish()
    }
}

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership")
            .field("replica", &self.replica)
            .field("epoch", &self.epoch.0)
            .finish_non_exhaustive()
    }
}

impl Leadership {
    pub(super) async fn send(&self, content: ReportContent) -> ReportResult {
        let (done, answer) = oneshot::channel();
        let report = Report {
            key: self.replica.key(),
            epoch: self.epoch,
            content,
            done,
        };
        let mut stage = self.assignments.stage.clone();
        let content = async {
            self.assignments.reports.send(report).await.ok()?;
            answer.await.ok()
        };
        tokio::select! {
            biased;
            answer = content => answer.unwrap_or(Err(ReportError::Stopped)),
            _ = stage.wait_for(|stage| *stage == Stage::Stopped) => Err(ReportError::Stopped),
        }
    }
}
