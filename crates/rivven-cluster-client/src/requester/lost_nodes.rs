//! [`LostNodes`]: stops a call that may be the reason why nodes end.
//!
//! One lost node proves nothing, and the call must go on through an ordinary crash. Two that are lost while they have
//! the same request may be lost because of it. A change of the leader also leaves a call unanswered, so a node counts
//! only if the process that had the request does not answer any more.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use rivven_transport::{CallCtx, CallError, PeerIdentity, Transport};
use rivven_types::NodeId;
use tokio::time::Instant;

use crate::client::AskLeaders;

/// Number of lost nodes at which a call is no longer repeated.
const MAX_LOST_NODES: usize = 2;

/// Time in which a node must answer to count as running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Nodes that have left an attempt of one call unanswered, each with its process at that time, if that is known.
#[derive(Default)]
pub(super) struct LostNodes(BTreeMap<NodeId, Option<PeerIdentity>>);

impl LostNodes {
    /// Adds `node`. Fails if the call must not be repeated.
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
    // Every node answers this at once, for any role.
    let answer = transport
        .call::<AskLeaders>(node, &(String::new(), None), ctx)
        .await;
    matches!(answer, Ok(_) | Err(CallError::Rejected(_))) && transport.peer(node).as_ref() == process
}
