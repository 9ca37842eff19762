//! Requests for a read index. They use the class `Control`, so they wait neither for forwarded writes nor for the calls
//! of a program. Reads on which a lease depends send one of their own, so they do not wait for other reads either.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_raft_client::submit::unless_replaced;
use rivven_raft_client::{ReadError, StateMachine, error::not_leader};
use rivven_transport_rpc::{CallCtx, Caller, Rejection, methods};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    RaftNode, Role,
    node::{Inner, read_index::ReadIndexFailure},
    wire::{Freshness, WireReadIndexResponse},
};

methods! {
    /// Request for the index that a read must wait for. The answer also has that of
    /// [`QuorumAge`](crate::wire::QuorumAge).
    pub(crate) ControlReadIndex = 0x0140, "raft.control-read-index", Control, 16 => 64 << 10, Proof => (WireReadIndexResponse, Option<Duration>);
}

/// Proof of its leadership that the leader needs for an answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Proof {
    /// A quorum confirms it after the request.
    Round,
    /// A quorum has confirmed it within the election timeout.
    Recent,
    /// Its lease, if that is valid; otherwise a round.
    Lease,
}

impl From<Freshness> for Proof {
    fn from(how: Freshness) -> Self {
        match how {
            Freshness::Round => Self::Round,
            Freshness::Lease => Self::Lease,
        }
    }
}

impl<S: StateMachine> RaftNode<S> {
    /// Waits until this node has applied everything that was acknowledged before the call, so that a
    /// [stale](crate::Consistency::Stale) read afterwards is linearizable. For the renewal of a lease.
    ///
    /// Unlike a linearizable read it shares no request with other reads, and is sent ahead of the calls of clients.
    /// Call it only a few times a second.
    ///
    /// # Errors
    /// Like [`Self::read`].
    pub async fn read_barrier(&self, within: Duration) -> Result<(), ReadError> {
        self.inner().abandoned.check_read()?;
        self.inner().barrier(Proof::Round, within).await
    }

    /// Checks that [`Self::read_barrier`] would succeed: the leader answers, and this node applies what it has
    /// committed. Costs the leader no round of heartbeats, and so guarantees nothing about later reads.
    ///
    /// # Errors
    /// Like [`Self::read`].
    pub async fn catch_up(&self, within: Duration) -> Result<(), ReadError> {
        self.inner().barrier(Proof::Recent, within).await
    }
}

/// Answers the request of another node.
pub(crate) async fn answer(
    node: Arc<Inner>,
    caller: Caller,
    proof: Proof,
) -> Result<(WireReadIndexResponse, Option<Duration>), Rejection> {
    let index = node.prove_index(proof, caller.deadline).await;
    // The caller is going to wait for the entries up to the index.
    if let Ok(raft) = node.raft() {
        raft.demands.release(caller.peer.node);
    }
    Ok((index.into(), node.source.quorum_age()))
}

impl Inner {
    async fn barrier(&self, proof: Proof, within: Duration) -> Result<(), ReadError> {
        let ask = move |leader, deadline| self.index_of(leader, proof, deadline);
        self.await_index(within, ask).await
    }

    /// Like [`Self::barrier`], without retries.
    pub(crate) fn barrier_once(
        &self,
        proof: Proof,
        within: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        async move {
            let begun = Instant::now();
            let no_leader = |cause| ReadError::NoLeader {
                waited: begun.elapsed(),
                cause,
            };
            // Fails if this node takes no part in Raft.
            self.leader()?;
            // Callers repeat the call when they are notified of a leader, which is a moment before the metrics show it.
            let known = self.source.notified_leadership();
            let leader = known
                .leader
                .ok_or_else(|| no_leader("no leader is known".into()))?;
            let cause = match self.index_of(leader, proof, begun + within).await {
                Ok(index) => return self.await_applied(index, begun + within).await,
                Err(ReadIndexFailure::NotLeader(hint)) => not_leader(leader, hint),
                Err(ReadIndexFailure::Unconfirmed(cause) | ReadIndexFailure::Stopped(cause)) => cause,
            };
            // A request for the quorum would fail too. Many learners would only add to the load of an election with it.
            if known.role == Role::Learner {
                let failure = format!("the last known leader confirms no quorum: {cause}");
                self.source.learn_quorum(Err(failure));
                self.source.quorum_reported.notify_waiters();
            }
            Err(no_leader(cause))
        }
        .boxed()
    }

    /// Read index of `leader`, which may be this node.
    async fn index_of(
        &self,
        leader: NodeId,
        proof: Proof,
        deadline: Instant,
    ) -> Result<u64, ReadIndexFailure> {
        match leader == self.node_id {
            true => self.prove_index(proof, deadline).await,
            false => self.request_index(leader, proof, deadline).await,
        }
    }

    /// Read index of `leader`, which is another node.
    pub(super) async fn request_index(
        &self,
        leader: NodeId,
        proof: Proof,
        deadline: Instant,
    ) -> Result<u64, ReadIndexFailure> {
        let asked = Instant::now();
        let ctx = CallCtx::until(deadline);
        let call = async {
            let answer = self.transport.call::<ControlReadIndex>(leader, &proof, ctx).await;
            answer.map(|(index, quorum_age)| {
                if let Some(confirmed) = quorum_age.and_then(|age| asked.checked_sub(age)) {
                    self.source.learn_quorum(Ok(confirmed));
                    self.source.quorum_reported.notify_waiters();
                }
                index
            })
        };
        match unless_replaced(call, self.source.superseded(leader)).await {
            None => Err(ReadIndexFailure::NotLeader(None)),
            Some(Ok(response)) => response.into(),
            Some(Err(error)) => Err(ReadIndexFailure::Unconfirmed(error.to_string())),
        }
    }

    /// Read index of this node as the leader.
    async fn prove_index(&self, proof: Proof, deadline: Instant) -> Result<u64, ReadIndexFailure> {
        match proof {
            Proof::Round => self.read_index_here(Freshness::Round, deadline).await,
            Proof::Lease => self.read_index_here(Freshness::Lease, deadline).await,
            Proof::Recent => {
                // Every learner asks this, so no status is built, whose size grows with the members.
                let leader = self.source.confirmed_leader().ok().flatten();
                let index = self
                    .source
                    .commit_index()
                    .filter(|_| leader == Some(self.node_id));
                index.ok_or(ReadIndexFailure::NotLeader(leader))
            }
        }
    }
}

impl From<Result<u64, ReadIndexFailure>> for WireReadIndexResponse {
    fn from(found: Result<u64, ReadIndexFailure>) -> Self {
        match found {
            Ok(index) => Self::Index(index),
            Err(ReadIndexFailure::NotLeader(leader)) => Self::NotLeader { leader },
            Err(ReadIndexFailure::Unconfirmed(cause) | ReadIndexFailure::Stopped(cause)) => {
                Self::Failed { cause }
            }
        }
    }
}

impl From<WireReadIndexResponse> for Result<u64, ReadIndexFailure> {
    fn from(response: WireReadIndexResponse) -> Self {
        match response {
            WireReadIndexResponse::Index(index) => Ok(index),
            WireReadIndexResponse::NotLeader { leader } => Err(ReadIndexFailure::NotLeader(leader)),
            WireReadIndexResponse::Failed { cause } => Err(ReadIndexFailure::Unconfirmed(cause)),
        }
    }
}
