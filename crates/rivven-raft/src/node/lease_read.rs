//! Reads on which a lease depends. Each sends a request of its own in the class `Control`, so it waits neither for
//! other reads nor for the calls of a program.

use std::{sync::Arc, time::Duration};

use rivven_raft_client::submit::unless_replaced;
use rivven_raft_proto::{ReadError, StateMachine, consistency::Freshness};
use rivven_transport_rpc::{CallCtx, CallError, Caller, Rejection, methods};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    RaftNode,
    node::{Inner, read_index::ReadIndexFailure},
    wire::WireReadIndexResponse,
};

methods! {
    /// Request for the index that a read must wait for.
    pub(crate) LeaseIndex = 0x0140, "raft.lease-index", Control, 16 => 64 << 10, Proof => WireReadIndexResponse;
}

/// Proof of its leadership that the leader needs for an answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Proof {
    /// A quorum confirms it after the request.
    Round,
    /// A quorum has confirmed it within the election timeout.
    Recent,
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
) -> Result<WireReadIndexResponse, Rejection> {
    Ok(node.lease_index_here(proof, caller.deadline).await.into())
}

impl Inner {
    async fn barrier(&self, proof: Proof, within: Duration) -> Result<(), ReadError> {
        let ask = move |leader, deadline| self.lease_index(leader, proof, deadline);
        self.await_index(within, ask).await
    }

    async fn lease_index(
        &self,
        leader: NodeId,
        proof: Proof,
        deadline: Instant,
    ) -> Result<u64, ReadIndexFailure> {
        if leader == self.node_id {
            return self.lease_index_here(proof, deadline).await;
        }
        let call = self
            .transport
            .call::<LeaseIndex>(leader, &proof, CallCtx::until(deadline));
        match unless_replaced(call, self.source.superseded(leader)).await {
            None => Err(ReadIndexFailure::NotLeader(None)),
            Some(Ok(response)) => response.into(),
            // The leader runs an earlier release.
            Some(Err(CallError::Rejected(rejection))) if rejection.code == "unknown-method" => {
                self.read_index(leader, Freshness::Round, deadline).await
            }
            Some(Err(error)) => Err(ReadIndexFailure::Unconfirmed(error.to_string())),
        }
    }

    async fn lease_index_here(&self, proof: Proof, deadline: Instant) -> Result<u64, ReadIndexFailure> {
        match proof {
            Proof::Round => self.read_index_here(Freshness::Round, deadline).await,
            Proof::Recent => {
                let status = self.status();
                let index = status
                    .commit_index
                    .filter(|_| status.leader == Some(self.node_id));
                index.ok_or(ReadIndexFailure::NotLeader(status.leader))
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
