//! Requests for a state that this node does not run, as during the deployment that adds it.

use rivven_cluster::{
    raft::internal::GroupControl as _,
    transport::{CallCtx, Method},
};
use rivven_cluster_runtime::bootstrap::HostParts;
use tokio::time::Instant;

use crate::{
    error::{StateError, UNKNOWN},
    wire::Request,
};

/// Passes `request` to one live member after the other, until one has served it or may have. Returns `unknown` if the
/// cluster has no such state.
pub(super) async fn relay<M, B, R>(
    node: &HostParts,
    request: Request<B>,
    unknown: StateError,
    deadline: Instant,
) -> Result<R, StateError>
where
    M: Method<Request = Request<B>, Response = Result<R, StateError>>,
{
    if request.is_relayed || !node.published.states().records.contains_key(&request.name) {
        return Err(unknown);
    }
    let request = Request {
        is_relayed: true,
        ..request
    };
    let context = &node.context;
    let mut members = node
        .raft
        .get()
        .map(|raft| raft.members().nodes)
        .unwrap_or_default();
    members.remove(&context.local.node);
    members.retain(|id, _| {
        context
            .swim
            .member(*id)
            .is_none_or(|member| member.state.is_live())
    });
    let mut last_error = unknown;
    for member in members.into_keys() {
        let answer = context
            .transport
            .call::<M>(member, &request, CallCtx::until(deadline))
            .await;
        match answer.unwrap_or_else(|failed| Err(StateError::of_call(&request.name, &failed))) {
            Err(error) if error.code() == UNKNOWN => {}
            Err(error) if error.is_passing() && !error.may_have_acted() => last_error = error,
            answer => return answer,
        }
    }
    Err(last_error)
}
