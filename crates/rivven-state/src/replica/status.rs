//! Status of a replica for operators, and its report for other nodes.

use std::time::Duration;

use rivven_cluster::{
    monitoring::{StateCondition, StateStatus},
    raft::internal::GroupControl as _,
};
use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use super::data::Replica;
use crate::{
    group::{View, founding},
    local::{IDLE_INTERVAL, MAX_DELAY, Phase, Progress},
    wire::{DataOrigin, LogState, Report},
};

/// Time after which a state that is not founded, or has no leader, no longer keeps its node from being ready: it may wait for nodes that a
/// rolling deployment starts only then.
const READINESS_GRACE: Duration = Duration::from_secs(5);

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
        let applies =
            is_trusted && (progress.generation, &progress.phase) == (view.generation, &Phase::Applying);
        Report {
            version: local.version,
            generation: view.generation,
            log: view.log,
            log_end: end.map(|(end, _)| (end.term, end.index)),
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

    /// Cause of a lasting failure of a timer or an effect.
    pub(crate) fn work_failure(&self) -> Option<String> {
        lock(&self.notes).work_failures.values().next().cloned()
    }

    /// Records whether the leader's `work` fails.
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
        let mut status = StateStatus::default();
        (status.condition, status.cause, status.is_ready) = match &progress.phase {
            Phase::Stopped { cause, is_alone, .. } => {
                (StateCondition::Stopped, Some(cause.clone()), !is_alone)
            }
            _ if !record.is_founded => {
                let has_waited = lock(&self.notes)
                    .founding
                    .as_ref()
                    .is_some_and(|(since, _)| since.elapsed() >= READINESS_GRACE);
                (StateCondition::Founding, Some(self.founding_cause()), has_waited)
            }
            _ if view.lost.is_some() || view.contradiction.is_some() => {
                (StateCondition::Stopped, view.loss(&local.name), false)
            }
            Phase::Refilling(cause) => (
                StateCondition::Refilling,
                Some(view.log_failure.as_ref().map_or_else(
                    || cause.clone(),
                    |log_failure| format!("{cause}; also, {log_failure}"),
                )),
                false,
            ),
            _ => match self.delay(&view, &progress) {
                Some((cause, is_ready)) => (StateCondition::Behind, Some(cause), is_ready),
                None => (StateCondition::Serving, None, true),
            },
        };
        if let Phase::Stopped { index, .. } = progress.phase {
            status.failed_index = index;
        }
        status.may_have_acknowledged = local.acknowledged.highest(progress.generation);
        (status.name, status.index, status.waiting) = (
            local.name.clone(),
            progress.index,
            local.queue.waiting(progress.index),
        );
        (status.version, status.cluster_version) = (local.version, record.version);
        (status.leader, status.voters) = (view.leader, raft.map(|raft| raft.voters).unwrap_or_default());
        let notes = lock(&self.notes);
        status.set_aside.clone_from(&notes.set_aside);
        (status.difference, status.image_failure) = (notes.difference.clone(), notes.image_failure.clone());
        status
    }

    /// Reason why a replica with data is behind, and whether its node is ready all the same.
    fn delay(&self, view: &View, progress: &Progress) -> Option<(String, bool)> {
        let me = self.local.me();
        let raft = view.raft.as_ref().map(|raft| raft.status());
        let suspension = raft
            .as_ref()
            .and_then(|raft| raft.suspended.clone().or_else(|| raft.refilling.clone()));
        if let Some(cause) = view.log_failure.clone().or(suspension) {
            return Some((cause, false));
        }
        if matches!(progress.phase, Phase::Opening | Phase::Searching) {
            return Some(("it loads its data".into(), false));
        }
        if view.leader.is_none() {
            return Some((
                "its Raft group has no leader; a majority of its voters must run the state".into(),
                view.unled_since
                    .is_some_and(|since| since.elapsed() >= READINESS_GRACE),
            ));
        }
        if view.start_index.is_none_or(|start| progress.index < start) {
            return Some(("it catches up after its start".into(), false));
        }
        let votes = self
            .local
            .node
            .raft
            .get()
            .is_some_and(|cluster| cluster.status().voters.contains(&me));
        if votes && !raft.is_some_and(|raft| raft.voters.contains(&me)) {
            return Some(("it is no voter of the state's Raft group yet".into(), false));
        }
        let slow = format!("commands wait more than {MAX_DELAY:?} for the program's `apply`");
        (self.local.queue.delay() >= MAX_DELAY).then_some((slow, true))
    }

    /// Reason why the state is not founded.
    pub(super) fn founding_cause(&self) -> String {
        let obstacle = lock(&self.notes)
            .founding
            .clone()
            .and_then(|(_, obstacle)| obstacle);
        obstacle.unwrap_or_else(|| "it takes commands once more than half of the voters run it".into())
    }

    /// Notes for how long and why the state is not founded. Never returns.
    pub(super) async fn watch_founding(&self) {
        let local = &self.local;
        loop {
            local
                .await_record(|record| (!record.is_some_and(|record| record.is_founded)).then_some(()))
                .await;
            local.node.context.pause(IDLE_INTERVAL).await;
            let obstacle = founding::obstacle(local).await;
            let waits =
                local.node.context.has_caught_up() && !local.record().is_some_and(|record| record.is_founded);
            let noted = &mut lock(&self.notes).founding;
            *noted = waits.then(|| {
                (
                    noted.as_ref().map_or_else(Instant::now, |(since, _)| *since),
                    obstacle,
                )
            });
        }
    }
}
