//! Commands and queries of handles. A node whose replica does not serve passes them on once.

use std::{ops::Range, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use rivven_cluster::{
    Consistency, Outcome, RaftNode, Role,
    raft::ProposeOptions,
    services::BackupPart,
    transport::{CallCtx, Method},
};
use rivven_transport_rpc::internal::lock;
use tokio::time::{Instant, sleep, timeout_at};

use super::{data::Replica, readers::MAX_WAITING};
use crate::{
    error::{StateError, UNKNOWN},
    local::{MAX_DELAY, Phase, Progress},
    sequencer::{Entry, Sequenced, Sequencer},
    wire::{Batch, FetchAnswers, Freshness, MAX_BATCH, MAX_REPLY_BYTES, Propose, Proposed, Query, Request},
};

/// Longest time by which a node gives up before its caller, so that the cause arrives.
const MARGIN: Duration = Duration::from_millis(100);

/// Time limit for a backup to reach the last acknowledged command.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

fn before(deadline: Instant) -> Instant {
    deadline - (remaining(deadline) / 10).min(MARGIN)
}

fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

impl Replica {
    pub(crate) async fn propose(
        &self,
        request: Request<Batch>,
        deadline: Instant,
    ) -> Result<Proposed, StateError> {
        let deadline = before(deadline);
        match self.propose_here(&request.body, deadline).await {
            Err(error) => self.relay::<Propose, _, _>(request, error, deadline).await,
            proposed => proposed,
        }
    }

    pub(crate) async fn query(
        self: Arc<Self>,
        request: Request<(Freshness, Bytes)>,
        deadline: Instant,
    ) -> Result<Bytes, StateError> {
        let deadline = before(deadline);
        let (freshness, query) = request.body.clone();
        match self.query_here(freshness, query, deadline).await {
            Err(error) => self.relay::<Query, _, _>(request, error, deadline).await,
            reply => reply,
        }
    }

    /// Answers that did not fit into the reply to their batch.
    pub(crate) async fn answers(
        &self,
        request: Request<Range<u64>>,
        deadline: Instant,
    ) -> Result<Vec<Result<Bytes, StateError>>, StateError> {
        let first = request.body.start;
        let count = request.body.end.saturating_sub(first).min(MAX_BATCH as u64);
        {
            let answers = lock(&self.answers);
            if answers.find(first).is_some() {
                return Ok(answers.get(&self.local.name, first, count));
            }
        }
        let error = self.unavailable("this replica lacks the answers");
        self.relay::<FetchAnswers, _, _>(request, error, before(deadline))
            .await
    }

    /// Image for a backup.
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
                    return Err(StateError::new("state-stopped", &self.local.name, cause));
                }
                Freshness::AtLeast(progress.index)
            }
            _ if is_stale => Freshness::Local,
            _ => Freshness::Linearizable,
        };
        self.await_fresh(freshness, deadline).await?;
        let content = self.image().await.map_err(|failure| self.unavailable(failure))?;
        let write = move |out: &mut dyn std::io::Write| {
            content(out).map_err(|failure| std::io::Error::other(failure.to_string()))
        };
        Ok(BackupPart::new(&self.local.name, write))
    }

    /// Asks the leader, which serves if any replica does, after this node has failed with `error`.
    async fn relay<M, B, R>(
        &self,
        request: Request<B>,
        error: StateError,
        deadline: Instant,
    ) -> Result<R, StateError>
    where
        M: Method<Request = Request<B>, Response = Result<R, StateError>>,
    {
        let local = &self.local;
        let leader = self.group.view.borrow().leader.or_else(|| local.controller());
        let may_help = error.is_passing() && !request.is_relayed && remaining(deadline) > MARGIN;
        let Some(leader) = leader.filter(|leader| may_help && *leader != local.me()) else {
            return Err(error);
        };
        let request = Request {
            is_relayed: true,
            ..request
        };
        let answer = local
            .node
            .context
            .transport
            .call::<M>(leader, &request, CallCtx::until(deadline))
            .await;
        let answer = answer.unwrap_or_else(|failed| Err(StateError::of_call(&local.name, &failed)));
        answer.map_err(|there| match there.code() == UNKNOWN {
            // The cluster's leader need not run the state, and another attempt may find a node that does.
            true => error,
            false => there.or_acted(error.may_have_acted()),
        })
    }

    async fn propose_here(&self, batch: &Batch, deadline: Instant) -> Result<Proposed, StateError> {
        let name = &self.local.name;
        let count = batch.commands.len() as u64;
        let (raft, lowest) = self.admit(batch)?;
        let options = ProposeOptions::within(remaining(deadline));
        let sequenced = self
            .doubting(raft.propose_with(Entry::Commands(batch.clone(), lowest), options))
            .await;
        let failed = |error: rivven_cluster::raft::ProposeError| {
            self.unavailable(&error)
                .or_acted(error.outcome() == Outcome::Unknown)
        };
        let first = match sequenced.map_err(failed)? {
            Sequenced::At(first) => first,
            Sequenced::Expired(last) => return Ok(Proposed::Expired(last)),
        };
        let last = first + count - 1;
        let progress = self.await_index(last, deadline).await;
        let applied = (progress.index + 1).saturating_sub(first).min(count);
        let trouble = (applied < count).then(|| self.trouble(&progress).or_acted(true));
        let answers = lock(&self.answers);
        if let Some(error) = trouble.clone().filter(StateError::is_passing) {
            return Err(error);
        }
        // After a refill, the leader has the answers.
        if applied > 0
            && answers.find(first).is_none()
            && self.group.view.borrow().leader != Some(self.local.me())
        {
            return Err(self.unavailable("this replica lacks the answers").or_acted(true));
        }
        let answers = answers
            .get(name, first, applied)
            .into_iter()
            .chain(trouble.map(Err).into_iter().cycle());
        Ok(Proposed::Applied(
            first,
            answers.take(batch.commands.len()).collect(),
        ))
    }

    /// Checks that every replica can read `batch`, and that this one has room for it. Returns the Raft node, and the lowest index of a command.
    fn admit(&self, batch: &Batch) -> Result<(RaftNode<Sequencer>, u64), StateError> {
        let local = &self.local;
        let raft = self.current_raft()?;
        let name = &local.name;
        let list = local.node.published.states();
        let record = list.records.get(name).filter(|record| record.is_founded);
        let record = record.ok_or_else(|| self.unavailable(self.founding_cause()))?;
        if self.group.view.borrow().generation != record.generation {
            return Err(self.unavailable("this replica starts"));
        }
        if batch.version > record.version {
            let cause = format!(
                "the command needs version {}, and the cluster uses {} until every member has the newer program; \
                 `rivven-node status` shows their versions",
                batch.version, record.version
            );
            return Err(StateError::new("state-upgrade-pending", name, cause));
        }
        if local.progress.borrow().phase != Phase::Applying {
            return Err(self.trouble(&local.progress.borrow().clone()));
        }
        if let Some(cause) = local.free_space.shortage(&local.node.tasks) {
            return Err(StateError::new("state-disk-full", name, cause));
        }
        if !(1..=MAX_BATCH).contains(&batch.commands.len()) {
            return Err(StateError::encoding(name, "a batch", "it is empty or too long"));
        }
        let checked = batch
            .commands
            .iter()
            .try_for_each(|command| self.opener.check(batch.version, command));
        checked.map_err(|failure| StateError::encoding(name, "a command", failure))?;
        Ok((raft, record.first_index))
    }

    async fn query_here(
        self: &Arc<Self>,
        freshness: Freshness,
        query: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, StateError> {
        let name = &self.local.name;
        let lowest = self.await_fresh(freshness, deadline).await?;
        let crowded = || format!("the fixed limit of {MAX_WAITING} queries waits; back off and repeat");
        let asked = self
            .ask(query, lowest)
            .ok_or_else(|| StateError::new("overloaded", name, crowded()))?;
        let answer = timeout_at(deadline, asked).await;
        let answer =
            answer.map_err(|_| self.unavailable("the program's methods have not returned in time"))?;
        let reply = answer
            .ok()
            .flatten()
            .ok_or_else(|| self.unavailable("this replica loads its data"))?;
        let reply = reply.map_err(|failure| StateError::new("query-failed", name, failure))?;
        match reply.len() > MAX_REPLY_BYTES {
            true => Err(StateError::too_large(
                name,
                "the reply",
                reply.len(),
                MAX_REPLY_BYTES,
            )),
            false => Ok(reply.into()),
        }
    }

    /// Waits until the data is as fresh as required. Returns the index that it must have.
    async fn await_fresh(&self, freshness: Freshness, deadline: Instant) -> Result<u64, StateError> {
        let needed = match freshness {
            Freshness::Local => self.replay_end(deadline).await,
            Freshness::AtLeast(index) => index,
            Freshness::Linearizable => {
                let raft = self.current_raft()?;
                let read = raft.read_within(Consistency::Linearizable, remaining(deadline), Sequencer::last);
                let read = timeout_at(deadline, self.doubting(read)).await;
                let read = read.map_err(|_| {
                    self.unavailable("no leader has answered in time, or this replica is far behind")
                })?;
                read.map_err(|error| self.unavailable(error))?.value
            }
        };
        let progress = self.await_index(needed, deadline).await;
        match progress.phase {
            Phase::Applying if progress.index >= needed => Ok(needed),
            // The data is whole up to the failed command.
            Phase::Stopped {
                index: Some(_),
                is_alone: false,
                ..
            } if progress.index >= needed => Ok(needed),
            _ => Err(self.trouble(&progress)),
        }
    }

    /// Waits until the replica has applied `index`, or will not do so in time.
    async fn await_index(&self, index: u64, deadline: Instant) -> Progress {
        let mut progress = self.local.progress.subscribe();
        let has_ended = |now: &Progress| match now.phase {
            Phase::Applying => now.index >= index,
            Phase::Searching => false,
            Phase::Opening | Phase::Refilling(_) | Phase::Stopped { .. } => true,
        };
        if !has_ended(&progress.borrow()) {
            self.demand.notify_one();
        }
        drop(timeout_at(deadline, progress.wait_for(has_ended)).await);
        progress.borrow().clone()
    }

    /// Raft node, if this node may act for the cluster.
    fn current_raft(&self) -> Result<RaftNode<Sequencer>, StateError> {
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
            return Err(StateError::new("state-stopped", &self.local.name, cause));
        }
        if self.local.queue.delay() >= MAX_DELAY && view.leader != Some(self.local.me()) {
            return Err(self.unavailable("this replica applies its commands late"));
        }
        let raft = view.raft.clone().filter(|_| view.start_index.is_some());
        let cause = || {
            view.trouble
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

    /// Runs a request to the leader, and has that leader checked whenever the answer is overdue.
    async fn doubting<T>(&self, request: impl Future<Output = T>) -> T {
        let overdue = Duration::from_millis(self.local.node.context.config.election_timeout_ms.end);
        let mut request = pin!(request);
        loop {
            tokio::select! {
                biased;
                result = &mut request => return result,
                () = sleep(overdue) => self.group.doubt(),
            }
        }
    }

    /// Error for a request that the replica cannot serve at `progress`.
    fn trouble(&self, progress: &Progress) -> StateError {
        match &progress.phase {
            Phase::Stopped {
                cause,
                is_alone: false,
                ..
            } => StateError::new("state-stopped", &self.local.name, cause),
            Phase::Stopped { cause, .. } | Phase::Refilling(cause) => self.unavailable(cause),
            Phase::Opening | Phase::Searching => self.unavailable("this replica loads its data"),
            Phase::Applying => self.unavailable(format!(
                "this replica has only applied the commands up to {}",
                progress.index
            )),
        }
    }

    fn unavailable(&self, cause: impl std::fmt::Display) -> StateError {
        StateError::unavailable(&self.local.name, format!("node {}: {cause}", self.local.me()))
    }
}
