//! Change of the authorities that members trust, by an operator.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle};
use rivven_raft::RaftNode;
use rivven_transport::{CallCtx, CallError, Transport};
use rivven_types::NodeId;

use crate::authorities::{AskTrust, ChangeTrust, MemberTrust, TrustChange};

/// Time limit for the answer of a member.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Asks all members for their certificates and the authorities that they trust.
pub async fn trust(raft: &RaftHandle, context: &Context) -> BTreeMap<NodeId, Result<MemberTrust, CallError>> {
    let status = raft.get().map(RaftNode::status);
    let mut nodes = status.map_or_else(
        || context.contacts(),
        |status| status.voters.union(&status.learners).copied().collect(),
    );
    nodes.insert(context.local.node);
    let transport = &context.transport;
    let asked = nodes.into_iter().map(async |node| {
        let answer = transport.call::<AskTrust>(node, &(), CallCtx::timeout(TIMEOUT));
        (node, answer.await)
    });
    join_all(asked).await.into_iter().collect()
}

/// Changes the authorities that `node` trusts, and its certificate.
///
/// # Errors
/// The member does not answer, or refuses the change.
pub async fn change_trust(
    transport: &Transport,
    node: NodeId,
    change: &TrustChange,
) -> Result<(), CallError> {
    transport
        .call::<ChangeTrust>(node, change, CallCtx::timeout(TIMEOUT))
        .await
}
