//! Status of a replica for operators, and its report for other nodes.

use std::time::Duration;

use rivven_cluster::monitoring::{StateCondition, StateStatus};
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::data::{Replica, Unfounded};
use crate::{
    group::{View, founding},
    local::{IDLE_INTERVAL, MAX_DELAY, Phase, Progress},
    wire::{DataOrigin, LogEnd, LogState, Report},
};

/// While a state's Raft group does not exist yet or has no leader, the node reports as not ready. After this time, the
/// node reports as ready anyway.
///
/// The limit avoids a deadlock. The group may need further nodes, but a rolling deployment starts those nodes only
/// after this node is ready.
const READINESS_GRACE: Duration = Duration::from_secs(5);

/// Condition of a replica, as its status shows it.
struct Assessment {
    condition: StateCondition,
    cause: Option<String>,
    /// Whether this replica allows its node to report as ready.
    is_ready: bool,
}

impl Assessment {
    const SERVING: Self = Self {
        condition: StateCondition::Serving,
        cause: None,
        is_ready: true,
    };

    /// Assessment of a replica that does not serve, and that makes its node report as not ready.
    fn unready(condition: StateCondition, cause: impl Into<String>) -> Self {
        Self {
            condition,
            cause: Some(cause.into()),
            is_ready: false,
        }
    }

    const fn ready_if(mut self, is_ready: bool) -> Self {
        self.is_ready = is_ready;
        self
    }
}

impl Replica {
    pub(crate) async fn report(&self) -> Report {
        let local = &self.local;
        let view = self.group.view.borrow().clone();
        let end = match &view.raft {
            Some(raft) => raft.candidacy().await,
            None => None,
        };
        let progress = local.progress.borrow().clone();
        let is_trusted = view.log == LogState::Running && view.lost.is_none();
        let applies = is_trusted && progress.is_applying(view.generation);
        Report {
            version: local.version,
            generation: view.generation,
            log: view.log,
            log_end: end.map(|(end, _)| LogEnd {
                term: end.term,
                index: end.index,
            }),
            leader: view.leader.filter(|_| view.log == LogState::Running),
            index: applies.then_some(progress.index),
            is_serving: local.serves(view.generation)
                && view.start_index.is_some_and(|start| progress.index >= start),
            is_stopped: matches!(progress.phase, Phase::Stopped { .. }),
            digests: lock(&self.notes).digests.clone(),
        }
    }

    pub(crate) fn origin(&self) -> DataOrigin {
        lock(&self.notes).origin
    }

    /// Cause of a persistent failure of a timer or an effect, if there is one.
    pub(crate) fn work_failure(&self) -> Option<String> {
        lock(&self.notes).work_failures.values().next().cloned()
    }

    /// Records the `failure` of one of the leader's background tasks, or clears it with `None`. `work` identifies the
    /// task: the timers, or one kind of effect.
    pub(super) fn note_work(&self, work: usize, failure: Option<String>) {
        let failures = &mut lock(&self.notes).work_failures;
        let Some(cause) = failure else {
            failures.remove(&work);
            return;
        };
        if failures.insert(work, cause.clone()).is_none() {
            tracing::error!(
                node_id = self.local.me(),
                state = self.local.name,
                cause,
                "a timer or an effect of a state fails"
            );
        }
    }

    pub(crate) fn status(&self) -> StateStatus {
        let local = &self.local;
        let view = self.group.view.borrow().clone();
        let progress = local.progress.borrow().clone();
        let record = local.record().unwrap_or_default();
        let raft = view.raft.as_ref().map(|raft| raft.status());
        let assessment = self.assess(&view, &progress, record.is_founded);

        let mut status = StateStatus::default();
        status.condition = assessment.condition;
        status.cause = assessment.cause;
        status.is_ready = assessment.is_ready;
        if let Phase::Stopped { index, .. } = progress.phase {
            status.failed_index = index;
        }
        status.may_have_acknowledged = local.acknowledged.highest(progress.generation);
        status.name.clone_from(&local.name);
        status.index = progress.index;
        status.waiting = local.queue.waiting(progress.index);
        status.version = local.version;
        status.cluster_version = record.version;
        status.leader = view.leader;
        status.voters = raft.map(|raft| raft.voters).unwrap_or_default();
        let notes = lock(&self.notes);
        status.set_aside.clone_from(&notes.set_aside);
        status.difference.clone_from(&notes.difference);
        status.image_failure.clone_from(&notes.image_failure);
        status
    }

    fn assess(&self, view: &View, progress: &Progress, is_founded: bool) -> Assessment {
        if let Phase::Stopped { cause, is_alone, .. } = &progress.phase {
            // If only this replica has stopped, its node is not ready. If all replicas have stopped, the node reports
            // as ready: the operator must deploy a corrected program, and unready nodes would block that deployment.
            return Assessment::unready(StateCondition::Stopped, cause).ready_if(!is_alone);
        }
        if !is_founded {
            let has_waited = lock(&self.notes)
                .unfounded
                .as_ref()
                .is_some_and(|unfounded| unfounded.since.elapsed() >= READINESS_GRACE);
            return Assessment::unready(StateCondition::Founding, self.founding_cause()).ready_if(has_waited);
        }
        if let Some(loss) = view.loss(&self.local.name) {
            return Assessment::unready(StateCondition::Stopped, loss);
        }
        if let Phase::Refilling(cause) = &progress.phase {
            let cause = match &view.log_failure {
                Some(log_failure) => format!("{cause}; also, {log_failure}"),
                None => cause.clone(),
            };
            return Assessment::unready(StateCondition::Refilling, cause);
        }
        self.assess_delay(view, progress)
    }

    /// Assesses a replica that has its data. Such a replica is either serving or lagging.
    fn assess_delay(&self, view: &View, progress: &Progress) -> Assessment {
        let behind = |cause: &str| Assessment::unready(StateCondition::Behind, cause);
        let me = self.local.me();
        let raft = view.raft.as_ref().map(|raft| raft.status());
        let suspension = raft
            .as_ref()
            .and_then(|raft| raft.suspended.clone().or_else(|| raft.refilling.clone()));
        if let Some(cause) = view.log_failure.clone().or(suspension) {
            return behind(&cause);
        }
        if matches!(progress.phase, Phase::Opening | Phase::Searching) {
            return behind("it loads its data");
        }
        if view.leader.is_none() {
            let has_waited = view
                .unled_since
                .is_some_and(|since| since.elapsed() >= READINESS_GRACE);
            return behind("its Raft group has no leader; a majority of its voters must run the state")
                .ready_if(has_waited);
        }
        if view.start_index.is_none_or(|start| progress.index < start) {
            return behind("it catches up after its start");
        }
        let votes = self
            .local
            .node
            .raft
            .get()
            .is_some_and(|cluster| cluster.status().voters.contains(&me));
        if votes && !raft.is_some_and(|raft| raft.voters.contains(&me)) {
            return behind("it is no voter of the state's Raft group yet");
        }
        if self.local.queue.delay() >= MAX_DELAY {
            let cause = format!("commands wait more than {MAX_DELAY:?} for the program's `apply`");
            return behind(&cause).ready_if(true);
        }
        Assessment::SERVING
    }

    /// Returns a message that explains why the state's Raft group has not been created yet. The state accepts no
    /// commands until the group exists.
    pub(super) fn founding_cause(&self) -> String {
        let obstacle = lock(&self.notes)
            .unfounded
            .as_ref()
            .and_then(|unfounded| unfounded.obstacle.clone());
        obstacle.unwrap_or_else(|| "it takes commands once more than half of the voters run it".into())
    }

    /// Watches a state whose Raft group has not been created yet. Records when the wait began and what blocks the
    /// creation, so that the node's status can show both. Never returns.
    pub(super) async fn watch_founding(&self) {
        let local = &self.local;
        loop {
            local
                .await_record(|record| (!record.is_some_and(|record| record.is_founded)).then_some(()))
                .await;
            local.node.context.pause(IDLE_INTERVAL).await;
            let obstacle = founding::obstacle(local);
            let waits =
                local.node.context.has_caught_up() && !local.record().is_some_and(|record| record.is_founded);
            let noted = &mut lock(&self.notes).unfounded;
            *noted = waits.then(|| Unfounded {
                since: noted.as_ref().map_or_else(Instant::now, |before| before.since),
                obstacle,
            });
        }
    }
}
