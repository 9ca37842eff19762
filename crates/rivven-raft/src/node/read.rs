//! Reads of the replicated state, with the consistency that the caller chooses.

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use openraft::{
    async_runtime::watch::WatchReceiver,
    errors::{LinearizableReadError, RaftError},
    raft::linearizable_read::LinearizerOption,
};
use rivven_raft_client::{Consistency, Read, ReadError, StateMachine, error::not_leader};
use rivven_types::{NodeId, internal::Backoff};
use tokio::time::{Instant, timeout_at};

use super::RETRY_INTERVAL;
use crate::{
    RaftNode,
    node::{Inner, outcomes::End, read_index::ReadIndexFailure},
    state::erased::{ErasedMachine, typed},
    wire::Freshness,
};

/// Default time limit of a read.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(5);

/// Pauses between requests to the same leader. Without a leader, quick repetitions would compete with the election.
const RETRIES: Backoff = Backoff::new(RETRY_INTERVAL, Duration::from_millis(100));

impl<S: StateMachine> RaftNode<S> {
    /// Reads the state with `read`. The closure must be fast: it blocks the application of commands and other tasks
    /// of its thread.
    ///
    /// # Errors
    /// Reads change nothing, so a failed read can be repeated. A stale read fails only on a node that has stopped.
    pub async fn read<T>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&S) -> T,
    ) -> Result<Read<T>, ReadError> {
        self.read_within(consistency, DEFAULT_DEADLINE, read).await
    }

    /// Like [`Self::read`], with a time limit of `within`.
    ///
    /// # Errors
    /// Like [`Self::read`].
    pub async fn read_within<T>(
        &self,
        consistency: Consistency,
        within: Duration,
        read: impl FnOnce(&S) -> T,
    ) -> Result<Read<T>, ReadError> {
        if consistency != Consistency::Stale {
            self.inner().abandoned.check_read()?;
        }
        let admitted = self
            .inner()
            .admit_read(self.rights(), Instant::now() + within)
            .await;
        admitted.map_err(ReadError::Refused)?;
        let read = |machine: &dyn ErasedMachine| read(typed(machine));
        self.inner().read_erased(consistency, within, read).await
    }
}

impl Inner {
    /// Reads the state machine through its type-erased interface.
    pub(crate) async fn read_erased<T>(
        &self,
        consistency: Consistency,
        within: Duration,
        read: impl FnOnce(&dyn ErasedMachine) -> T,
    ) -> Result<Read<T>, ReadError> {
        if let Some(cause) = self.stop_reason() {
            return Err(ReadError::Stopped { cause });
        }
        match consistency {
            Consistency::Linearizable => self.await_fresh(Freshness::Round, within).await?,
            Consistency::Lease => self.await_fresh(Freshness::Lease, within).await?,
            Consistency::Stale => {}
        }
        let (value, applied_index) = self.shared.read_erased(read).await;
        Ok(Read::new(value, applied_index))
    }

    /// Waits until this node has applied everything that was acknowledged before the call.
    fn await_fresh(&self, how: Freshness, within: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        async move {
            self.shared.readers.feed.demand.renew();
            let request = self.reads.begin(self.source.term());
            let fresh = self.catch_up(how, within).await;
            request.end(if fresh.is_ok() {
                End::Answered
            } else {
                End::Unanswered
            });
            fresh
        }
        .boxed()
    }

    /// Like [`Self::await_fresh`], but does not count as a read of a user.
    pub(crate) fn catch_up(&self, how: Freshness, within: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.await_index(within, move |leader, deadline| {
            self.read_index(leader, how, deadline)
        })
    }

    /// Waits until this node has applied the index that `ask` gets from the leader by a deadline.
    pub(super) fn await_index<'a, F>(
        &'a self,
        within: Duration,
        ask: impl Fn(NodeId, Instant) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<(), ReadError>>
    where
        F: Future<Output = Result<u64, ReadIndexFailure>> + Send + 'a,
    {
        async move {
            if rivven_types::internal::is_planted("stale-read") {
                return Ok(());
            }
            let deadline = Instant::now() + within;
            let mut cause = String::from("no leader is known");
            let mut retries = RETRIES;
            let index = loop {
                let leader = self.leader()?;
                if let Some(leader) = leader {
                    let attempt = ask(leader, deadline).await;
                    match attempt {
                        Ok(index) => break index,
                        Err(ReadIndexFailure::NotLeader(hint)) => {
                            cause = not_leader(leader, hint);
                        }
                        Err(ReadIndexFailure::Unconfirmed(reason) | ReadIndexFailure::Stopped(reason)) => {
                            cause = reason;
                        }
                    }
                }
                if !self.may_retry(leader, &mut retries, deadline).await {
                    return Err(ReadError::NoLeader {
                        waited: within,
                        cause,
                    });
                }
            };
            self.await_applied(index, deadline).await
        }
        .boxed()
    }

    /// Pauses after a request to `leader` has failed, unless another one is known meanwhile. Returns `false` if the
    /// deadline leaves no time for another request.
    async fn may_retry(&self, leader: Option<NodeId>, retries: &mut Backoff, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        if left <= RETRY_INTERVAL {
            return false;
        }
        let pause = retries.advance().min(left / 2).max(RETRY_INTERVAL);
        let mut leaders = self.source.watch_leader();
        let replaced = async {
            // The sender is part of this node.
            while self.leader().is_ok_and(|now| now == leader) && leaders.changed().await.is_ok() {}
        };
        if timeout_at(self.transport.ticks().after(pause), replaced)
            .await
            .is_ok()
        {
            retries.reset();
        }
        true
    }

    /// Waits until this node has applied `index`.
    pub(crate) async fn await_applied(&self, index: u64, deadline: Instant) -> Result<(), ReadError> {
        if self.shared.applied_index() >= Some(index) {
            return Ok(());
        }
        let mut applied = self.shared.watch_applied();
        // `None` sorts before every index.
        let reached = timeout_at(deadline, applied.wait_for(|applied| *applied >= Some(index))).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ReadError::Behind {
                applied: self.shared.applied_index(),
                needed: index,
            }),
        }
    }

    /// Read index of `leader`, after the leader has confirmed its leadership.
    pub(crate) async fn read_index(
        &self,
        leader: NodeId,
        how: Freshness,
        deadline: Instant,
    ) -> Result<u64, ReadIndexFailure> {
        if leader == self.node_id {
            return self.read_index_here(how, deadline).await;
        }
        let batcher = self.read_batchers.remote.of(how);
        let ask = |deadline| async move {
            self.reach(leader).await.map_err(ReadIndexFailure::Unconfirmed)?;
            self.request_index(leader, how.into(), deadline).await
        };
        batcher.join(deadline, ask).await
    }

    /// Read index of this node as the leader.
    pub(crate) async fn read_index_here(
        &self,
        how: Freshness,
        deadline: Instant,
    ) -> Result<u64, ReadIndexFailure> {
        let batcher = self.read_batchers.local.of(how);
        batcher
            .join(deadline, |deadline| self.confirm(how, deadline))
            .await
    }

    /// Confirms this node's leadership by a round to a quorum (Raft dissertation, section 6.4) or by its lease
    /// (section 6.4.1), and returns the read index.
    async fn confirm(&self, how: Freshness, deadline: Instant) -> Result<u64, ReadIndexFailure> {
        let raft = self.raft();
        let raft = raft.map_err(|down| ReadIndexFailure::Stopped(down.to_string()))?;
        let confirmed_within = match (how, &self.vote_lease) {
            (Freshness::Lease, Some(vote_lease)) => {
                let metrics = self.source.metrics();
                let metrics = metrics.borrow_watched();
                vote_lease.max_confirmation_age(metrics.vote.into(), metrics.membership_config.membership())
            }
            (Freshness::Lease, None) | (Freshness::Round, _) => Duration::ZERO,
        };
        // The round may have to wait for the heartbeat in flight, and each takes up to a lease.
        let option =
            LinearizerOption::new(Some(confirmed_within), true).with_wait_timeout(self.timing.lease() * 2);
        let asked = raft.call(move |raft| async move {
            let linearizer = raft.get_read_linearizer(option).await?;
            Ok(linearizer.read_log_id().index())
        });
        let asked = timeout_at(deadline, asked)
            .await
            .map_err(|_| ReadIndexFailure::Unconfirmed("the deadline passed".into()))?;
        asked.map_err(|error| match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                ReadIndexFailure::NotLeader(forward.leader_id)
            }
            RaftError::APIError(error) => ReadIndexFailure::Unconfirmed(error.to_string()),
            RaftError::Fatal(fatal) => ReadIndexFailure::Stopped(fatal.to_string()),
        })
    }
}
