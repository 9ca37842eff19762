//! Transfers of leadership that this node requests, from itself or from the leader.

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use rivven_raft_client::{TransferError, error::not_leader};
use rivven_transport_rpc::{CallCtx, CallError};
use rivven_types::NodeId;
use tokio::time::Instant;

use super::RETRY_INTERVAL;
use crate::{
    core::hand_over::hand_over,
    node::Inner,
    wire::{TransferTo, WireTransferToResponse},
};

/// Time limit of a leadership transfer: the new leader has to catch up and win an election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl Inner {
    /// Transfers leadership to `to` once it has caught up. Returns `false` if it has not by the deadline; then
    /// nothing was changed.
    ///
    /// # Errors
    /// Reason why the node has stopped.
    pub(crate) async fn hand_over(&self, to: NodeId, deadline: Instant) -> Result<bool, String> {
        let raft = self.raft().map_err(|down| down.to_string())?;
        hand_over(&raft, (self.node_id, to), deadline).await
    }

    /// Asks the leader to transfer leadership to `to`, and waits until `to` leads.
    pub(crate) fn transfer_to(&self, to: NodeId) -> BoxFuture<'_, Result<(), TransferError>> {
        async move {
            let deadline = Instant::now() + TRANSFER_TIMEOUT;
            let mut cause = String::from("no leader is known");
            let mut asked = None;
            loop {
                let status = self.status();
                if let Some(cause) = status.stopped {
                    return Err(TransferError::Stopped { cause });
                }
                if status.leader == Some(to) {
                    return Ok(());
                }
                if status.initialized && !status.voters.contains(&to) {
                    let voters = status.voters.into_iter().collect();
                    return Err(TransferError::NotAVoter { to, voters });
                }
                if Instant::now() >= deadline {
                    return Err(match asked {
                        Some(_) => TransferError::Timeout {
                            to,
                            waited: TRANSFER_TIMEOUT,
                        },
                        None => TransferError::NoLeader { cause },
                    });
                }
                // Each leader is asked once per term. If another node than `to` wins the election, it leads in a
                // new term and is asked again.
                let leads = status.leader.map(|leader| (leader, status.term));
                if let Some(leads) = leads.filter(|leads| asked != Some(*leads)) {
                    match self.ask_for_transfer(leads.0, to, deadline).await {
                        Ok(()) => asked = Some(leads),
                        Err(failure) => cause = failure,
                    }
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        .boxed()
    }

    async fn ask_for_transfer(&self, leader: NodeId, to: NodeId, deadline: Instant) -> Result<(), String> {
        if leader == self.node_id {
            // If `to` did not catch up in time, the caller sees it by the leader.
            return self.hand_over(to, deadline).await.map(|_in_time| ());
        }
        let response = self
            .transport
            .call::<TransferTo>(leader, &to, CallCtx::until(deadline))
            .await;
        match response {
            Ok(WireTransferToResponse::Started) | Err(CallError::Deadline) => Ok(()),
            Ok(WireTransferToResponse::NotLeader { leader: hint }) => Err(not_leader(leader, hint)),
            Ok(WireTransferToResponse::Stopped { cause }) => Err(cause),
            Err(error) => Err(error.to_string()),
        }
    }
}
