//! [`LostNodes`]: stops retrying a request that may be crashing the nodes that receive it.
//!
//! One crash is no evidence against the request, and a call must survive an ordinary crash. But if two nodes crash
//! while they handle the same request, the request may be the cause.
//!
//! A missing answer does not prove a crash, because a leader change also leaves calls unanswered. A node therefore
//! counts as crashed (*lost*) only if it also fails to answer a ping, or has restarted since the call.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use rivven_transport::{CallCtx, CallError, PeerIdentity, Transport};
use rivven_types::NodeId;
use tokio::time::Instant;

use crate::client::AskLeaders;

/// A call is no longer retried once this many nodes seem to have crashed while handling it.
const MAX_LOST_NODES: usize = 2;

/// Timeout of the ping that checks whether a node still runs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Nodes that have not answered an attempt of one call. For each node, the map holds the identity of the process that
/// was called, if known.
#[derive(Default)]
pub(super) struct LostNodes(BTreeMap<NodeId, Option<PeerIdentity>>);

impl LostNodes {
    /// Records that `node` has left an attempt unanswered. Fails if so many nodes seem to have crashed during the call
    /// that it must not be retried.
    pub(super) async fn add(
        &mut self,
        transport: &Transport,
        node: NodeId,
        deadline: Instant,
    ) -> Result<(), CallError> {
        self.0.entry(node).or_insert_with(|| transport.peer(node));
        if self.0.len() < MAX_LOST_NODES {
            return Ok(());
        }
        let ctx = CallCtx::until(deadline.min(Instant::now() + PROBE_TIMEOUT));
        let probes = self
            .0
            .iter()
            .map(|(node, process)| still_runs(transport, *node, process.as_ref(), ctx));
        let mut are_running = join_all(probes).await.into_iter();
        self.0.retain(|_, _| are_running.next() == Some(false));
        if self.0.len() < MAX_LOST_NODES {
            return Ok(());
        }
        let nodes = Vec::from_iter(self.0.keys());
        let cause = format!(
            "nodes {nodes:?} were lost while they had this request, so it is sent to no other; read their logs before \
             you repeat it"
        );
        Err(CallError::MaybeExecuted { node, cause })
    }
}

async fn still_runs(
    transport: &Transport,
    node: NodeId,
    process: Option<&PeerIdentity>,
    ctx: CallCtx,
) -> bool {
    // Use `AskLeaders` as a ping, because every node answers it at once, for any role.
    let answer = transport
        .call::<AskLeaders>(node, &(String::new(), None), ctx)
        .await;
    matches!(answer, Ok(_) | Err(CallError::Rejected(_))) && transport.peer(node).as_ref() == process
}
