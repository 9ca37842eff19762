//! Sends an encoded call to a chosen node, or to any node that takes it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_partition::NodeStatus;
use rivven_transport::{CallCtx, CallError, Outcome, PeerStatus, Transport};
use rivven_types::{NodeId, codes};
use tokio::time::Instant;

use super::{Requester, Side, outgoing::EncodedCall};
use crate::client::AskLeaders;

/// Time in which a node must answer before it gets a call that another node has refused.
const REACH_TIMEOUT: Duration = Duration::from_secs(1);

impl Requester {
    /// Sends `call` to `node` once.
    pub(crate) async fn send_to(
        &self,
        node: NodeId,
        call: &EncodedCall,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        let of_node;
        let transport = match &*self.side {
            Side::Node(own) => {
                of_node = own.running_transport()?;
                &of_node
            }
            Side::Client(client) => {
                if !is_up(client.transport(), node) {
                    client.raft.reach(node, ctx).await?;
                }
                client.transport()
            }
        };
        transport
            .call_bytes(node, call.method, call.body.clone(), ctx)
            .await
    }

    /// Sends `call` to the nearest node: this one, or for a client preferably the Raft leader. If that node refuses it for a
    /// reason of its own, the others get it in turn. It is executed at most once.
    pub(crate) async fn send_to_any(&self, call: &EncodedCall, ctx: CallCtx) -> Result<Bytes, CallError> {
        let mut nearest = 0;
        let answer = match &*self.side {
            Side::Node(own) => {
                nearest = own.id;
                self.send_to(own.id, call, ctx).await
            }
            Side::Client(client) => {
                let transport = client.transport();
                let send = |node| {
                    nearest = node;
                    transport.call_bytes(node, call.method, call.body.clone(), ctx)
                };
                client
                    .raft
                    .send_to_any(call.method.id, false, ctx.deadline, send)
                    .await
            }
        };
        match answer {
            Err(refusal) if is_refused_by_one(&refusal) => {
                self.send_to_others(nearest, refusal, call, ctx).boxed().await
            }
            answer => answer,
        }
    }

    /// Offers `call` to each node but `nearest`, which has answered with `refusal`.
    async fn send_to_others(
        &self,
        nearest: NodeId,
        mut refusal: CallError,
        call: &EncodedCall,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        for node in self.others(nearest) {
            // A call to a dead node would take all the time that is left.
            if !self.reaches(node, ctx.deadline).await {
                continue;
            }
            match self.send_to(node, call, ctx).await {
                Err(error) if error.outcome() == Outcome::NotDone => {
                    // A node that lacks the handler says least about the call.
                    if refusal.code() == codes::UNKNOWN_METHOD && is_refused_by_one(&error) {
                        refusal = error;
                    }
                }
                answer => return answer,
            }
        }
        Err(refusal)
    }

    /// Nodes besides `node` that may run, the connected ones first. Each process has its own order, which spreads the calls.
    fn others(&self, node: NodeId) -> Vec<NodeId> {
        let own = match &*self.side {
            Side::Node(own) => own,
            Side::Client(client) => return client.raft.others(node),
        };
        let mut others = own.published.read(|state| {
            let nodes = state.map().nodes();
            let running =
                nodes.filter(|other| !matches!(other.status, NodeStatus::Down | NodeStatus::Removed));
            Vec::from_iter(running.map(|other| other.registration.node))
        });
        others.retain(|other| *other != node);
        let transport = self.transport();
        let is_connected = |other| {
            transport
                .as_ref()
                .is_some_and(|transport| is_up(transport, other))
        };
        others.sort_by_key(|other| (!is_connected(*other), other.wrapping_sub(node)));
        others
    }

    /// Whether there is a connection to `node`, or one is made soon.
    async fn reaches(&self, node: NodeId, deadline: Instant) -> bool {
        let ctx = CallCtx::until(deadline.min(Instant::now() + REACH_TIMEOUT));
        match (&*self.side, self.transport()) {
            (Side::Client(client), _) => client.raft.reach(node, ctx).await.is_ok(),
            (Side::Node(_), Some(transport)) => {
                // `AskLeaders` serves as a ping, because every node answers it at once.
                let ping = (String::new(), None);
                is_up(&transport, node) || transport.call::<AskLeaders>(node, &ping, ctx).await.is_ok()
            }
            (Side::Node(_), None) => false,
        }
    }
}

fn is_up(transport: &Transport, node: NodeId) -> bool {
    transport.status(node) == PeerStatus::Up
}

/// Whether a node has refused a call that another one may take: it is starting, stopping or busy, or runs another release.
fn is_refused_by_one(error: &CallError) -> bool {
    let refusals = [
        codes::UNKNOWN_METHOD,
        codes::MALFORMED_REQUEST,
        codes::REQUEST_TOO_LARGE,
        codes::SHUTTING_DOWN,
        codes::OVERLOADED,
    ];
    error.outcome() == Outcome::NotDone && refusals.iter().any(|code| error.code() == *code)
}
