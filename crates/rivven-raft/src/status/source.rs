//! Source of a node's status: the metrics of its core, and what the node knows beyond them.

use std::{
    collections::BTreeMap,
    sync::{
        OnceLock, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::{Instant as _, ServerState, async_runtime::watch::WatchReceiver};
use openraft_rt_tokio::TokioWatchReceiver;
use rivven_raft_client::{error::Down, system::membership::MemberRefusal};
use rivven_transport_rpc::Claim;
use rivven_types::{NodeId, PeerAddr};
use tokio::time::Instant;

use super::{Leadership, RaftStatus, Role, quorum::LastQuorum};
use crate::{
    snapshots::SnapshotState,
    state::sender_check::Exclusion,
    types::{RaftMetrics, learners},
};

/// Cause and remedy in the status of a node during a refill.
const REFILLING: &str = "its log was damaged and may lack acknowledged entries, so it takes no part in \
    elections until the leader has sent them again; keep the other voters running. Only if they are lost for good, \
    or damaged too, run `rivven-node recover` on the node with the longest log, or restore a backup";

/// Watch of the core's metrics.
pub(crate) type Metrics = TokioWatchReceiver<RaftMetrics>;

/// Availability of the core, and the divergence found on this replica.
#[derive(Debug, Default)]
pub(super) struct Life {
    down: Option<Down>,
    divergence: Option<String>,
    is_refilling: bool,
    /// See [`RaftStatus::keeps_entries`].
    keeps_entries: bool,
    /// Use of the transport, which the next node may have as soon as this one has stopped.
    claim: Option<Claim>,
}

/// Leader that this node follows, and the start of that leadership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leading {
    now: Leadership,
    since: Instant,
}

const fn role(state: ServerState, lost_quorum: bool) -> Role {
    match state {
        ServerState::Leader if lost_quorum => Role::Follower,
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Suspended,
    }
}

/// Source of the node's status: the core's metrics, or the reason why there is no core.
pub(crate) struct StatusSource {
    /// Metrics of the newest core.
    metrics: RwLock<Metrics>,
    /// Leader; receivers are notified when it or its term changes.
    leader: tokio::sync::watch::Sender<Leading>,
    /// Time without confirmation by a quorum after which this node no longer counts as the leader.
    failover_time: Duration,
    /// Last sign of a quorum; receivers are notified when the quorum is lost or found again.
    pub(super) quorum: tokio::sync::watch::Sender<LastQuorum>,
    /// Notified when another request to the leader has shown whether it has a quorum.
    pub(crate) quorum_reported: tokio::sync::Notify,
    /// Receivers are notified when a core starts or ends.
    pub(super) life: tokio::sync::watch::Sender<Life>,
    pub(super) snapshots: tokio::sync::watch::Receiver<SnapshotState>,
    /// Highest index that a leader has reported as committed; 0 if none.
    committed: AtomicU64,
    /// Set before the node stops because of its removal from the group.
    removed: OnceLock<Exclusion>,
    /// Latest reason why the group refuses to admit this node.
    refused: tokio::sync::watch::Sender<Option<MemberRefusal>>,
}

impl StatusSource {
    pub(crate) fn new(
        metrics: Metrics,
        snapshots: tokio::sync::watch::Receiver<SnapshotState>,
        (failover_time, tolerance): (Duration, Duration),
    ) -> Self {
        let leading = Leading {
            now: Leadership {
                role: Role::Learner,
                term: 0,
                leader: None,
            },
            since: Instant::now(),
        };
        Self {
            metrics: RwLock::new(metrics),
            leader: tokio::sync::watch::Sender::new(leading),
            failover_time,
            quorum: tokio::sync::watch::Sender::new(LastQuorum::unknown(tolerance)),
            quorum_reported: tokio::sync::Notify::new(),
            life: tokio::sync::watch::Sender::default(),
            snapshots,
            committed: AtomicU64::new(0),
            removed: OnceLock::new(),
            refused: tokio::sync::watch::Sender::new(None),
        }
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.metrics
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Reason why a snapshot that is due or requested is not written at present.
    pub(crate) fn no_snapshot(&self) -> Option<String> {
        self.snapshots.borrow().refusal(Instant::now())
    }

    /// Records role, term and leader as the core reports them.
    pub(crate) fn set_leadership(&self, term: u64, state: ServerState, leader: Option<NodeId>) {
        let role = role(state, false);
        let now = Leadership { role, term, leader };
        let since = Instant::now();
        self.leader.send_replace(Leading { now, since });
    }

    /// Records that no leader is known while there is no core.
    fn forget_leader(&self) {
        self.leader.send_modify(|leading| leading.now.leader = None);
    }

    /// Records an index that a leader of the current term has reported as committed.
    pub(crate) fn heard_commit(&self, index: u64) {
        self.committed.fetch_max(index, Ordering::Relaxed);
    }

    /// Term as the core has last reported it.
    pub(crate) fn term(&self) -> u64 {
        self.leader.borrow().now.term
    }

    /// Role, term and leader that receivers of [`Self::watch_leader`] were last notified of. Does not check for a quorum.
    pub(crate) fn notified_leadership(&self) -> Leadership {
        self.leader.borrow().now
    }

    /// Highest index that this node knows to be committed.
    pub(crate) fn commit_index(&self) -> Option<u64> {
        self.commit_index_in(&self.metrics().borrow_watched())
    }

    fn commit_index_in(&self, metrics: &RaftMetrics) -> Option<u64> {
        let heard = Some(self.committed.load(Ordering::Relaxed)).filter(|index| *index > 0);
        metrics.local_committed.map(|id| id.index).max(heard)
    }

    /// Watch of the leader.
    pub(crate) fn watch_leader(&self) -> tokio::sync::watch::Receiver<Leading> {
        self.leader.subscribe()
    }

    /// Waits until this node follows another leader than `leader`.
    pub(crate) async fn superseded(&self, leader: NodeId) {
        let mut watch = self.leader.subscribe();
        // The sender lives as long as this borrow.
        let other = |leading: &Leading| leading.now.leader.is_some_and(|now| now != leader);
        let _ = watch.wait_for(other).await;
    }

    /// Stops the node after its removal from the group.
    pub(crate) fn remove(&self, exclusion: Exclusion) {
        if self.stop_reason().is_some() {
            return;
        }
        let _ = self.removed.set(exclusion);
        let reason = match exclusion {
            Exclusion::Removed => {
                "this node was removed from the cluster; stop it, or let its id in again with `rivven-node member \
                 add` and start it with an empty data directory; keep the former one"
            }
            Exclusion::Fenced => {
                "the data directory of this node was replaced, and must not come back; stop the node, and start it \
                 with the directory that replaced this one, or after `rivven-node reset --data-dir DIR`"
            }
        };
        self.stop(reason.into());
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.removed.get() == Some(&Exclusion::Fenced)
    }

    /// Returns whether `node` is in the newest membership that this node knows.
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node).is_some()
    }

    /// Waits until the node has learned of its removal.
    pub(crate) async fn until_removed(&self) {
        self.until_stopped().await;
        if self.removed.get().is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Records the reason why the group refuses to admit this node, or `None` if it admits it.
    pub(crate) fn refuse(&self, refusal: Option<MemberRefusal>) {
        self.refused.send_replace(refusal);
    }

    /// Watch of the reason why the group refuses to admit this node.
    pub(crate) fn refused(&self) -> tokio::sync::watch::Receiver<Option<MemberRefusal>> {
        self.refused.subscribe()
    }

    /// Keeps `claim` until the node stops.
    pub(crate) fn hold(&self, claim: Claim) {
        self.life.send_if_modified(|life| {
            let is_running = !matches!(life.down, Some(Down::Stopped(_)));
            life.claim = is_running.then_some(claim);
            false
        });
    }

    /// Stops the node because its leader lacks committed entries.
    pub(crate) fn stop_to_keep_entries(&self, reason: String) {
        // Set first, so that no reader sees the stop without its cause.
        self.life.send_if_modified(|life| {
            life.keeps_entries = true;
            false
        });
        self.stop(reason);
    }

    /// Marks the node as stopped for good. The first reason is kept.
    pub(crate) fn stop(&self, reason: String) {
        self.life.send_if_modified(|life| {
            if matches!(life.down, Some(Down::Stopped(_))) {
                return false;
            }
            life.down = Some(Down::Stopped(reason));
            life.claim = None;
            true
        });
        self.forget_leader();
    }

    /// Marks the core as unavailable until [`Self::resume`].
    pub(crate) fn suspend(&self, down: Down) {
        self.life.send_if_modified(|life| {
            let stopped = matches!(life.down, Some(Down::Stopped(_)));
            if !stopped {
                life.down = Some(down);
            }
            !stopped
        });
        self.forget_leader();
    }

    /// Records the difference between this replica and others.
    pub(crate) fn set_divergence(&self, found: Option<String>) {
        self.life.send_if_modified(|life| {
            let changed = life.divergence != found;
            life.divergence = found;
            changed
        });
    }

    /// Records whether the log is being refilled.
    pub(crate) fn set_refilling(&self, now: bool) {
        self.life
            .send_if_modified(|life| std::mem::replace(&mut life.is_refilling, now) != now);
    }

    /// Switches to the metrics of a new core.
    pub(crate) fn resume(&self, metrics: Metrics) {
        *self.metrics.write().unwrap_or_else(PoisonError::into_inner) = metrics;
        self.life.send_if_modified(|life| {
            let stopped = matches!(life.down, Some(Down::Stopped(_)));
            if !stopped {
                life.down = None;
            }
            !stopped
        });
    }

    /// Waits until the node has stopped for good.
    pub(crate) async fn until_stopped(&self) {
        let mut watch = self.life.subscribe();
        // The sender lives as long as this borrow.
        let _ = watch
            .wait_for(|life| matches!(life.down, Some(Down::Stopped(_))))
            .await;
    }

    /// Waits until the supervisor has decided about a core that has ended.
    pub(crate) async fn until_down(&self) {
        let mut watch = self.life.subscribe();
        // The sender lives as long as this borrow.
        let _ = watch.wait_for(|life| life.down.is_some()).await;
    }

    /// Reason why there is no core, if there is none.
    pub(crate) fn down(&self) -> Option<Down> {
        self.life.borrow().down.clone()
    }

    /// Reason why the node has stopped; `None` while it runs.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        match &self.life.borrow().down {
            Some(Down::Stopped(cause)) => Some(cause.clone()),
            Some(Down::DiskFull(_) | Down::Restarting(_)) | None => None,
        }
    }

    /// Leader that the core knows, or the reason why there will be no core soon. Cheaper than [`Self::status`]. Does
    /// not check for a quorum: the leader's core does that for each request.
    pub(crate) fn leader(&self) -> Result<Option<NodeId>, Down> {
        match &self.life.borrow().down {
            Some(Down::Restarting(_)) => return Ok(None),
            Some(down) => return Err(down.clone()),
            None => {}
        }
        let metrics = self.metrics.read().unwrap_or_else(PoisonError::into_inner);
        let metrics = metrics.borrow_watched();
        Ok(metrics
            .running_state
            .is_ok()
            .then_some(metrics.current_leader)
            .flatten())
    }

    /// Addresses of the members, from the membership.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, PeerAddr> {
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.nodes();
        nodes.map(|(node, member)| (*node, member.addr.clone())).collect()
    }

    /// Role, term and leader of the node. Cheaper than [`Self::status`].
    ///
    /// Taken from what receivers of [`Self::watch_leader`] are notified of: the core publishes its metrics a moment
    /// later.
    pub(super) fn leadership(&self) -> Leadership {
        let mut now = self.leader.borrow().now;
        let lost_quorum = now.role == Role::Leader && self.is_superseded(&self.metrics().borrow_watched());
        match &self.life.borrow().down {
            Some(Down::Stopped(_)) => now.role = Role::Stopped,
            Some(_) => now.role = Role::Suspended,
            None if lost_quorum => (now.role, now.leader) = (Role::Follower, None),
            None => {}
        }
        now
    }

    pub(crate) fn status(&self) -> RaftStatus {
        let (suspended, stopped) = match self.down() {
            None => (None, None),
            Some(Down::DiskFull(cause) | Down::Restarting(cause)) => (Some(cause), None),
            Some(Down::Stopped(cause)) => (None, Some(cause)),
        };
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        let runs = suspended.is_none() && stopped.is_none() && metrics.running_state.is_ok();
        let lost_quorum = self.is_superseded(&metrics);
        let membership = &metrics.membership_config;
        let initialized = membership.membership().nodes().next().is_some();
        let no_quorum = self.no_quorum(&metrics).filter(|_| runs && initialized);
        let role = match metrics.state {
            _ if stopped.is_some() => Role::Stopped,
            _ if !runs => Role::Suspended,
            state => role(state, lost_quorum),
        };
        let is_refilling = self.life.borrow().is_refilling;
        let keeps_entries = stopped.is_some() && self.life.borrow().keeps_entries;
        RaftStatus {
            node_id: metrics.id,
            role,
            term: metrics.current_term,
            leader: metrics
                .current_leader
                .filter(|_| runs && !lost_quorum && no_quorum.is_none()),
            no_quorum,
            commit_index: self.commit_index_in(&metrics),
            applied_index: metrics.last_applied.map(|id| id.index),
            last_log_index: metrics.last_log_index,
            snapshot_index: metrics.snapshot.map(|id| id.index),
            voters: membership.voter_ids().collect(),
            learners: learners(membership.membership()).collect(),
            initialized,
            removed: self.removed.get().is_some(),
            suspended,
            snapshot_failure: self.snapshots.borrow().failure(),
            divergence: self.life.borrow().divergence.clone(),
            refilling: is_refilling.then(|| REFILLING.to_owned()),
            keeps_entries,
            stopped,
        }
    }

    /// Time since each other member was last sent something that it has answered; empty if this node does not lead.
    pub(crate) fn heartbeat_ages(&self) -> BTreeMap<NodeId, Duration> {
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        let answered = metrics.heartbeat.iter().flatten();
        let answered = answered.filter(|(node, _)| **node != metrics.id);
        answered
            .filter_map(|(node, sent)| Some((*node, sent.as_ref()?.elapsed())))
            .collect()
    }

    /// Time since a quorum confirmed this node as the leader; `None` if it does not lead.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        self.quorum_age_in(&self.metrics().borrow_watched())
    }

    fn quorum_age_in(&self, metrics: &RaftMetrics) -> Option<Duration> {
        if metrics.state != ServerState::Leader {
            return None;
        }
        // Every proposal asks this, so no set of the voters is built.
        let configs = metrics.membership_config.membership().get_joint_config();
        let mut voters = configs.iter().flatten().peekable();
        if voters.peek().is_some() && voters.all(|voter| *voter == metrics.id) {
            return Some(Duration::ZERO);
        }
        Some(match metrics.last_quorum_acked {
            Some(acked) => acked.elapsed(),
            // The votes that elected the leader count as a confirmation.
            None => self.leader.borrow().since.elapsed(),
        })
    }

    /// Returns whether this node leads, but has been without a quorum for long enough that another leader may
    /// exist.
    fn is_superseded(&self, metrics: &RaftMetrics) -> bool {
        self.quorum_age_in(metrics)
            .is_some_and(|age| age >= self.failover_time)
    }

    /// Returns whether [`Self::leadership`] may change with the next metrics: this node leads without a quorum, or
    /// `metrics` do not show its role yet.
    pub(super) fn depends_on_metrics(&self, metrics: &RaftMetrics) -> bool {
        let leads = self.leader.borrow().now.role == Role::Leader;
        leads != (metrics.state == ServerState::Leader) || self.is_superseded(metrics)
    }

    /// Records the time when a quorum last confirmed a leader, or the reason why it is unknown.
    pub(crate) fn learn_quorum(&self, found: Result<Instant, String>) {
        self.quorum.send_if_modified(|quorum| {
            let now = Instant::now();
            let before = quorum.lost(now);
            quorum.learn(found);
            quorum.lost(now) != before
        });
    }

    /// Reason why no leader known to this node has a quorum; `None` if one has.
    fn no_quorum(&self, metrics: &RaftMetrics) -> Option<String> {
        let quorum = self.quorum.borrow();
        let leads = self
            .quorum_age_in(metrics)
            .is_some_and(|age| age < quorum.tolerance);
        if leads { None } else { quorum.lost(Instant::now()) }
    }

    /// Time after which the status changes without any event. A node without a quorum receives no events.
    pub(super) fn steady_for(&self, metrics: &RaftMetrics) -> Option<Duration> {
        let leads = self.quorum_age_in(metrics);
        let leads = leads.map(|age| self.failover_time.saturating_sub(age));
        let follows = self.quorum.borrow().lasts(Instant::now());
        let left = [leads.filter(|left| !left.is_zero()), follows];
        left.into_iter().flatten().min()
    }

    /// Leader that this node knows, if it has a quorum.
    pub(crate) fn confirmed_leader(&self) -> Result<Option<NodeId>, Down> {
        let leader = self.leader()?;
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        let lost = self.is_superseded(&metrics) || self.no_quorum(&metrics).is_some();
        Ok(leader.filter(|_| !lost))
    }
}

#[cfg(test)]
mod tests {
    use openraft::type_config::TypeConfigExt as _;
    use rivven_raft_client::error::Down;

    use super::*;
    use crate::types::TypeConfig;

    /// The core reports a new leader before it publishes its metrics, so a watch that reads them may miss the change.
    #[tokio::test]
    async fn a_new_leader_is_known_before_the_metrics_show_it() {
        let (_sender, metrics) = TypeConfig::watch_channel(RaftMetrics::new_initial(1));
        let (_snapshots, snapshots) = tokio::sync::watch::channel(SnapshotState::default());
        let limits = (Duration::from_secs(1), Duration::from_secs(1));
        let source = StatusSource::new(metrics, snapshots, limits);
        source.set_leadership(2, ServerState::Leader, Some(1));
        let expected = Leadership {
            role: Role::Leader,
            term: 2,
            leader: Some(1),
        };
        assert_eq!(source.leadership(), expected);
        source.suspend(Down::Restarting("on purpose".into()));
        assert_eq!(
            (source.leadership().role, source.leadership().leader),
            (Role::Suspended, None)
        );
    }
}
