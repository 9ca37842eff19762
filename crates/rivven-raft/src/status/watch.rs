//! Watch of a node's status: a snapshot followed by changes, or each new status.

use std::{collections::BTreeSet, fmt, sync::Arc};

use futures_util::Stream;
use openraft::async_runtime::watch::WatchReceiver;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    Leadership, RaftStatus, Role,
    quorum::LastQuorum,
    source::{Life, Metrics, StatusSource},
};
use crate::snapshots::SnapshotState;

/// Watch of a node's status.
///
/// Holds no lock and does not keep the node alive.
pub struct RaftWatch {
    source: Arc<StatusSource>,
    metrics: Metrics,
    life: tokio::sync::watch::Receiver<Life>,
    snapshots: tokio::sync::watch::Receiver<SnapshotState>,
    quorum: tokio::sync::watch::Receiver<LastQuorum>,
    last: RaftStatus,
    /// True once a complete status was delivered, so that changes suffice from then on.
    opened: bool,
}

impl fmt::Debug for RaftWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RaftWatch").field(&self.last).finish()
    }
}

impl RaftWatch {
    pub(crate) fn new(source: Arc<StatusSource>) -> Self {
        let life = source.life.subscribe();
        let metrics = source.metrics();
        let last = source.status();
        Self {
            snapshots: source.snapshots.clone(),
            quorum: source.quorum.subscribe(),
            source,
            metrics,
            life,
            last,
            opened: false,
        }
    }

    /// Next status that differs from the last one seen. Intermediate changes are skipped.
    ///
    /// A node that has stopped reports it once; afterwards the future stays pending.
    ///
    /// Cancel safety: a dropped future loses nothing.
    pub async fn changed(&mut self) -> RaftStatus {
        loop {
            // Must precede the status: a time limit that passes between the two would otherwise wake nobody.
            let steady_for = self.source.steady_for(&self.metrics.borrow_watched());
            let status = self.source.status();
            if status != self.last {
                self.last = status.clone();
                return status;
            }
            // The senders of `life` and `snapshots` live as long as this borrow and the node.
            let core_ended = tokio::select! {
                biased;
                _ = self.life.changed() => true,
                Ok(()) = self.snapshots.changed() => false,
                Ok(()) = self.quorum.changed() => false,
                () = sleep(steady_for.unwrap_or_default()), if steady_for.is_some() => false,
                changed = self.metrics.changed() => match changed {
                    Ok(()) => false,
                    // The supervisor restarts the core or stops the node, and `life` reports it.
                    Err(_) => self.life.changed().await.is_ok(),
                }
            };
            if core_ended {
                self.metrics = self.source.metrics();
            }
        }
    }

    /// Current role, term and leader.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.source.leadership()
    }

    /// Waits until role, term or leader differ from `seen`. Unlike [`Self::changed`], it does no work for every write.
    ///
    /// Cancel safety: a dropped future loses nothing.
    pub async fn leadership_changed(&self, seen: Leadership) -> Leadership {
        let source = &self.source;
        let mut leader = source.watch_leader();
        let mut life = source.life.subscribe();
        loop {
            // A leader without a quorum loses its role after some time, and regains it in the same term when the quorum
            // returns. Only the metrics show that. Both are read first, so that a change in between wakes the loop.
            let mut metrics = source.metrics();
            let (steady_for, is_unsettled) = {
                let metrics = metrics.borrow_and_update();
                (source.steady_for(&metrics), source.depends_on_metrics(&metrics))
            };
            let now = source.leadership();
            if now != seen {
                return now;
            }
            // The senders live as long as this borrow.
            tokio::select! {
                biased;
                _ = life.changed() => {}
                _ = leader.changed() => {}
                () = sleep(steady_for.unwrap_or_default()), if steady_for.is_some() => {}
                Ok(()) = metrics.changed(), if is_unsettled => {}
            }
        }
    }

    /// Next update: first the complete status, then the changes since the previous call. Several changes of a field
    /// between two calls are delivered as one, so a slow reader builds up no queue.
    ///
    /// A node that has stopped reports it once; afterwards the future stays pending.
    ///
    /// Cancel safety: a dropped future loses nothing.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use rivven_raft::{Fabric, keys::KvStore, RaftConfig, RaftNode, monitoring::{StatusChange, StatusUpdate}};
    ///
    /// let config = RaftConfig {
    ///     node_id: 1,
    ///     peers: vec![],
    ///     election_timeout_ms: 150..300,
    ///     heartbeat_interval_ms: 50,
    /// };
    /// let builder = RaftNode::builder(config).fabric(&Fabric::new());
    /// let node = builder.state_machine(KvStore::new()).start().await?;
    /// let mut watch = node.watch();
    /// let StatusUpdate::Snapshot(mut status) = watch.next().await else { panic!("the first is all there is") };
    /// node.shutdown().await;
    /// while status.stopped.is_none() {
    ///     let StatusUpdate::Changes(changes) = watch.next().await else { panic!("it comes once") };
    ///     changes.into_iter().for_each(|change| status.apply(change));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next(&mut self) -> StatusUpdate {
        if !self.opened {
            self.opened = true;
            self.last = self.source.status();
            return StatusUpdate::Snapshot(Box::new(self.last.clone()));
        }
        let before = self.last.clone();
        StatusUpdate::Changes(self.changed().await.changes_since(&before))
    }

    /// Updates as a stream, which ends after the node has reported its stop.
    pub fn into_stream(self) -> impl Stream<Item = StatusUpdate> {
        futures_util::stream::unfold(Some(self), |watch| async {
            let mut watch = watch?;
            let update = watch.next().await;
            let rest = watch.last.stopped.is_none().then_some(watch);
            Some((update, rest))
        })
    }
}

/// Update delivered by a watch of a node's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StatusUpdate {
    /// Complete status, delivered first.
    Snapshot(Box<RaftStatus>),
    /// Changes since the previous update: at least one, and at most one per field.
    Changes(Vec<StatusChange>),
}

/// New value of a field of [`RaftStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StatusChange {
    /// See [`RaftStatus::role`].
    Role(Role),
    /// See [`RaftStatus::term`].
    Term(u64),
    /// See [`RaftStatus::leader`].
    Leader(Option<NodeId>),
    /// See [`RaftStatus::no_quorum`].
    NoQuorum(Option<String>),
    /// See [`RaftStatus::commit_index`].
    Committed(Option<u64>),
    /// See [`RaftStatus::applied_index`].
    Applied(Option<u64>),
    /// See [`RaftStatus::last_log_index`].
    LastLog(Option<u64>),
    /// See [`RaftStatus::snapshot_index`].
    Snapshot(Option<u64>),
    /// See [`RaftStatus::voters`] and [`RaftStatus::learners`].
    Members {
        /// Voters of the group.
        voters: BTreeSet<NodeId>,
        /// Members that receive the log without voting.
        learners: BTreeSet<NodeId>,
    },
    /// See [`RaftStatus::initialized`].
    Initialized(bool),
    /// See [`RaftStatus::suspended`].
    Suspended(Option<String>),
    /// See [`RaftStatus::snapshot_failure`].
    SnapshotFailure(Option<String>),
    /// See [`RaftStatus::divergence`].
    Divergence(Option<String>),
    /// See [`RaftStatus::removed`].
    Removed(bool),
    /// See [`RaftStatus::stopped`].
    Stopped(Option<String>),
    /// See [`RaftStatus::refilling`].
    Refilling(Option<String>),
}

impl RaftStatus {
    /// Changes that turn `before` into this status.
    #[must_use]
    pub fn changes_since(&self, before: &Self) -> Vec<StatusChange> {
        // No `..` here, so that a new field cannot be forgotten.
        let Self {
            node_id: _,
            role,
            term,
            leader,
            no_quorum,
            commit_index,
            applied_index,
            last_log_index,
            snapshot_index,
            voters,
            learners,
            initialized,
            suspended,
            snapshot_failure,
            divergence,
            refilling,
            removed,
            // It changes only together with `stopped`.
            keeps_entries: _,
            stopped,
        } = self.clone();
        let same_members = voters == before.voters && learners == before.learners;
        let members = (!same_members).then_some(StatusChange::Members { voters, learners });
        let changes = [
            (role != before.role).then_some(StatusChange::Role(role)),
            (term != before.term).then_some(StatusChange::Term(term)),
            (leader != before.leader).then_some(StatusChange::Leader(leader)),
            (no_quorum != before.no_quorum).then_some(StatusChange::NoQuorum(no_quorum)),
            (commit_index != before.commit_index).then_some(StatusChange::Committed(commit_index)),
            (applied_index != before.applied_index).then_some(StatusChange::Applied(applied_index)),
            (last_log_index != before.last_log_index).then_some(StatusChange::LastLog(last_log_index)),
            (snapshot_index != before.snapshot_index).then_some(StatusChange::Snapshot(snapshot_index)),
            members,
            (initialized != before.initialized).then_some(StatusChange::Initialized(initialized)),
            (suspended != before.suspended).then_some(StatusChange::Suspended(suspended)),
            (snapshot_failure != before.snapshot_failure)
                .then_some(StatusChange::SnapshotFailure(snapshot_failure)),
            (divergence != before.divergence).then_some(StatusChange::Divergence(divergence)),
            (refilling != before.refilling).then_some(StatusChange::Refilling(refilling)),
            (removed != before.removed).then_some(StatusChange::Removed(removed)),
            (stopped != before.stopped).then_some(StatusChange::Stopped(stopped)),
        ];
        changes.into_iter().flatten().collect()
    }

    /// Applies one change.
    pub fn apply(&mut self, change: StatusChange) {
        match change {
            StatusChange::Role(role) => self.role = role,
            StatusChange::Term(term) => self.term = term,
            StatusChange::Leader(leader) => self.leader = leader,
            StatusChange::NoQuorum(cause) => self.no_quorum = cause,
            StatusChange::Committed(index) => self.commit_index = index,
            StatusChange::Applied(index) => self.applied_index = index,
            StatusChange::LastLog(index) => self.last_log_index = index,
            StatusChange::Snapshot(index) => self.snapshot_index = index,
            StatusChange::Members { voters, learners } => {
                self.voters = voters;
                self.learners = learners;
            }
            StatusChange::Initialized(initialized) => self.initialized = initialized,
            StatusChange::Suspended(cause) => self.suspended = cause,
            StatusChange::SnapshotFailure(cause) => self.snapshot_failure = cause,
            StatusChange::Divergence(cause) => self.divergence = cause,
            StatusChange::Refilling(cause) => self.refilling = cause,
            StatusChange::Removed(removed) => self.removed = removed,
            StatusChange::Stopped(cause) => self.stopped = cause,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    prop_compose! {
        fn status()(
            role in prop_oneof![Just(Role::Leader), Just(Role::Follower), Just(Role::Stopped)],
            numbers in any::<[Option<bool>; 5]>(),
            flags in any::<[bool; 2]>(),
            texts in any::<[Option<bool>; 6]>(),
            members in any::<[bool; 2]>(),
        ) -> RaftStatus {
            let number = |at: usize| numbers[at].map(u64::from);
            let text = |at: usize| texts[at].map(|text| text.to_string());
            let set = |at: usize| BTreeSet::from([u64::from(members[at])]);
            RaftStatus {
                node_id: 1,
                role,
                term: number(0).unwrap_or(7),
                leader: number(0),
                no_quorum: text(4),
                commit_index: number(1),
                applied_index: number(2),
                last_log_index: number(3),
                snapshot_index: number(4),
                voters: set(0),
                learners: set(1),
                initialized: flags[0],
                suspended: text(0),
                snapshot_failure: text(1),
                divergence: text(2),
                refilling: text(5),
                removed: flags[1],
                keeps_entries: false,
                stopped: text(3),
            }
        }
    }

    proptest! {
        #[test]
        fn changes_make_one_status_of_another(before in status(), after in status()) {
            let changes = after.changes_since(&before);
            prop_assert_eq!(changes.is_empty(), before == after);
            let mut made = before;
            changes.into_iter().for_each(|change| made.apply(change));
            prop_assert_eq!(made, after);
        }
    }
}
