//! Decides whether a replica can serve a request, and builds the error if it cannot.

use std::{pin::pin, sync::Arc, time::Duration};

use rivven_cluster::{Consistency, NodeId, RaftNode, monitoring::Role, services::BackupPart};
use rivven_cluster_runtime::status::Stage;
use rivven_types::codes;
use tokio::time::{Instant, sleep, timeout_at};

use super::data::{Purpose, Replica};
use crate::{
    error::StateError,
    local::{MAX_DELAY, Phase, Progress},
    pin::Shapes,
    sequencer::Sequencer,
    wire::Freshness,
};

/// Time for which a backup waits for the replica to apply the last acknowledged command.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

impl Replica {
    /// Returns the leader of the state. If the state has no known leader, returns the leader of the cluster.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.group.view.borrow().leader;
        leader.or_else(|| self.local.controller())
    }

    /// Whether the node of this replica still runs.
    pub(crate) fn is_running(&self) -> bool {
        let node = &self.local.node;
        node.context.stage() != Stage::Stopped && !node.tasks.is_aborted()
    }

    /// Whether a handle with these types needs no check of them.
    pub(crate) fn has_messages(&self, shapes: &Shapes) -> bool {
        self.program.shapes.messages_hash == shapes.messages_hash
    }

    /// Returns a description of the structure of the state's types.
    ///
    /// `known` is the caller's hash of the types of commands, answers, queries and replies. Returns `None` if this node
    /// has the same hash, because the caller then needs no description.
    pub(crate) fn describe(&self, known: Option<u64>) -> Result<Option<Shapes>, StateError> {
        let progress = self.local.progress.borrow().clone();
        // Return an error until the replica has opened its stored data. Until then, it is not known whether this
        // program's types match that data.
        let has_data = matches!(
            progress.phase,
            Phase::Applying | Phase::Searching | Phase::Stopped { index: Some(_), .. }
        );
        if !has_data {
            self.current_raft()?;
            return Err(self.not_serving(&progress));
        }
        let shapes = &self.program.shapes;
        Ok((known != Some(shapes.messages_hash)).then(|| Shapes::clone(shapes)))
    }

    /// Refuses a caller that has checked its types against those of other programs only. `checked` has their hashes.
    pub(crate) fn check_caller_types(&self, checked: &[u64]) -> Result<(), StateError> {
        match checked.is_empty() || checked.contains(&self.program.shapes.messages_hash) {
            true => Ok(()),
            false => Err(self
                .unavailable("the types of this node are new to the handle, which has to check them first")),
        }
    }

    /// Returns the whole content of the state as a part of a backup.
    pub(crate) async fn backup_part(self: &Arc<Self>, is_stale: bool) -> Result<BackupPart, StateError> {
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        let progress = self.local.progress.borrow().clone();
        let freshness = match progress.phase {
            Phase::Stopped {
                index: Some(index),
                is_alone: false,
                ..
            } => {
                if !is_stale && let Some(risk) = self.risk(progress.generation, index).await {
                    let cause = format!(
                        "its data ends before command {index}, and {risk}; follow `rivven-node status`, or save what \
                         there is with `--stale`"
                    );
                    return Err(StateError::new(codes::STATE_STOPPED, &self.local.name, cause));
                }
                Freshness::AtLeast(progress.index)
            }
            _ if is_stale => Freshness::Local,
            _ => Freshness::Linearizable,
        };
        self.await_fresh(freshness, deadline).await?;
        let content = self
            .image(Purpose::Backup)
            .await
            .map_err(|failure| self.unavailable(failure))?;
        let write = move |out: &mut dyn std::io::Write| {
            content(out).map_err(|failure| std::io::Error::other(failure.to_string()))
        };
        Ok(BackupPart::new(&self.local.name, write))
    }

    /// Waits until the replica's data satisfies `freshness`. Returns the lowest index that satisfies it.
    pub(super) async fn await_fresh(
        &self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<u64, StateError> {
        let needed = match freshness {
            Freshness::Local => self.replay_end(deadline).await,
            Freshness::AtLeast(index) => index,
            Freshness::Linearizable => Box::pin(self.last_committed(deadline)).await?,
        };
        let progress = self.await_index(needed, deadline).await;
        match progress.phase {
            Phase::Applying if progress.index >= needed => Ok(needed),
            // All replicas have stopped, because the same command has failed on each of them. Their data still includes
            // all commands before the failed one, so queries can be answered.
            Phase::Stopped {
                index: Some(_),
                is_alone: false,
                ..
            } if progress.index >= needed => Ok(needed),
            _ => Err(self.not_serving(&progress)),
        }
    }

    /// Index of the last command that may have been acknowledged before this call.
    async fn last_committed(&self, deadline: Instant) -> Result<u64, StateError> {
        let raft = self.current_raft()?;
        let read = raft.read_within(Consistency::Linearizable, remaining(deadline), Sequencer::last);
        let read = timeout_at(deadline, self.with_leader_checks(read)).await;
        let read = read
            .map_err(|_| self.unavailable("no leader has answered in time, or this replica is far behind"))?;
        Ok(read.map_err(|error| self.unavailable(error))?.value)
    }

    /// Waits until the replica has applied the command at `index`, or until `deadline`.
    ///
    /// Returns without further waiting if the replica is opening its data, is copying the data of another replica, or
    /// has stopped.
    pub(super) async fn await_index(&self, index: u64, deadline: Instant) -> Progress {
        let has_ended = |now: &Progress| match now.phase {
            Phase::Applying => now.index >= index,
            Phase::Searching => false,
            Phase::Opening | Phase::Refilling(_) | Phase::Stopped { .. } => true,
        };
        let current = self.local.progress.borrow().clone();
        if has_ended(&current) {
            return current;
        }
        let mut progress = self.local.progress.subscribe();
        self.demand.notify_one();
        self.expect_commits();
        drop(timeout_at(deadline, progress.wait_for(has_ended)).await);
        progress.borrow().clone()
    }

    /// Makes the leader tell this node of the next commits at once, because a caller waits for them.
    pub(super) fn expect_commits(&self) {
        if let Some(raft) = &self.group.view.borrow().raft {
            raft.expect_commits();
        }
    }

    /// Returns the local `RaftNode` of the state's Raft group. Fails unless this node is an up-to-date member of both
    /// the cluster and that group.
    pub(super) fn current_raft(&self) -> Result<RaftNode<Sequencer>, StateError> {
        let context = &self.local.node.context;
        if let Some(cause) = context.abandonment() {
            return Err(self.unavailable(cause));
        }
        if self
            .local
            .node
            .raft
            .get()
            .is_some_and(|cluster| cluster.watch().leadership().role == Role::Stopped)
        {
            return Err(self.unavailable("this node has stopped, or was removed from the cluster"));
        }
        if !context.has_caught_up() {
            return Err(self.unavailable("this node has not reached a quorum of the cluster since its start"));
        }
        let view = self.group.view.borrow();
        if let Some(cause) = view.loss(&self.local.name) {
            return Err(StateError::new(codes::STATE_STOPPED, &self.local.name, cause));
        }
        // If this replica is a follower and lags, return an error. The request is then forwarded to the leader. If this
        // replica is the leader, serve the request despite the lag, because there is no node to forward it to.
        if self.local.queue.delay() >= MAX_DELAY && view.leader != Some(self.local.me()) {
            return Err(self.unavailable("this replica applies its commands late"));
        }
        let raft = view.raft.clone().filter(|_| view.start_index.is_some());
        let cause = || {
            view.log_failure
                .clone()
                .unwrap_or_else(|| "this replica has not caught up with a leader since its start".into())
        };
        raft.ok_or_else(|| {
            self.unavailable(if view.generation == 0 {
                self.founding_cause()
            } else {
                cause()
            })
        })
    }

    /// Awaits a `request` to the leader. Each time an election timeout passes without an answer, triggers a check of
    /// whether the leader is still alive.
    pub(super) async fn with_leader_checks<T>(&self, request: impl Future<Output = T>) -> T {
        let overdue = Duration::from_millis(self.local.node.context.config.election_timeout_ms.end);
        let mut request = pin!(request);
        loop {
            tokio::select! {
                biased;
                result = &mut request => return result,
                () = sleep(overdue) => self.group.request_leader_check(),
            }
        }
    }

    /// Builds the error for a request that the replica cannot serve. The cause is taken from `progress`.
    pub(super) fn not_serving(&self, progress: &Progress) -> StateError {
        match &progress.phase {
            Phase::Stopped {
                cause,
                is_alone: false,
                ..
            } => StateError::new(codes::STATE_STOPPED, &self.local.name, cause),
            Phase::Stopped { cause, .. } | Phase::Refilling(cause) => self.unavailable(cause),
            Phase::Opening | Phase::Searching => self.unavailable("this replica loads its data"),
            Phase::Applying => self.unavailable(format!(
                "this replica has only applied the commands up to {}",
                progress.index
            )),
        }
    }

    pub(super) fn unavailable(&self, cause: impl std::fmt::Display) -> StateError {
        StateError::unavailable(&self.local.name, format!("node {}: {cause}", self.local.me()))
    }
}
