//! Answers `state.locate` on a node whose program runs no state, for example during the deployment that adds the first
//! state.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesOrdered};
use rivven_cluster_runtime::bootstrap::{HostParts, Locate};
use rivven_transport::{CallCtx, Caller, Rejection, identity::Role};
use rivven_types::codes;

use crate::NodeId;

/// Time limit for the answer of another member.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Registers the handler of `Locate`, which tells a client which member runs replicated states. The handler works until
/// `node` is dropped.
pub(crate) fn serve(node: &Arc<HostParts>) {
    let weak = Arc::downgrade(node);
    node.router
        .register::<Locate, _, _>(move |caller, ()| locate(Weak::clone(&weak), caller));
}

/// Returns the lowest id among the members that run replicated states.
///
/// Choosing the lowest id, rather than the first member to reply, keeps the answer stable. That matters because a
/// client repeats this call while it waits for the result of a request. If the answer changes, the client abandons the
/// request.
async fn locate(node: Weak<HostParts>, caller: Caller) -> Result<NodeId, Rejection> {
    let none = || Rejection::new(codes::UNKNOWN_METHOD, "the program of this node runs no states");
    // This node runs no states, so it asks the other members on behalf of a client. If the caller is a member, refuse
    // instead: a member only wants to know whether this node itself runs states.
    let node = node.upgrade().filter(|_| caller.role != Some(Role::Node));
    let node = node.filter(|node| !node.published.states().records.is_empty());
    let node = node.ok_or_else(none)?;
    let context = &node.context;
    let members = context.swim.members().into_iter();
    let mut others: Vec<NodeId> = members
        .filter(|member| member.state.is_live() && member.node != context.local.node)
        .map(|member| member.node)
        .collect();
    others.sort_unstable();
    let ask = |member| {
        context
            .transport
            .call::<Locate>(member, &(), CallCtx::timeout(TIMEOUT))
    };
    let mut answers: FuturesOrdered<_> = others.into_iter().map(ask).collect();
    while let Some(answer) = answers.next().await {
        if let Ok(member) = answer {
            return Ok(member);
        }
    }
    Err(none())
}
