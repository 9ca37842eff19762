//! Calls to any node that a client reaches.

use rivven_cluster_state::machine::ClusterState;
use rivven_raft_client::Client;
use rivven_transport::{CallCtx, CallError, Method};
use tokio::time::sleep;

use crate::retry::{Retry, is_refused_for_load};

/// Like [`Client::call_any`], but also retries while the node refuses the call because of load or quota.
pub(super) async fn call_any<M: Method>(
    raft: &Client<ClusterState>,
    request: &M::Request,
    ctx: CallCtx,
) -> Result<M::Response, CallError> {
    let mut retry = Retry::until(ctx.deadline);
    loop {
        match raft.call_any::<M>(request, ctx.remaining()).await {
            Err(error) if is_refused_for_load(&error) => sleep(retry.next_pause().ok_or(error)?).await,
            answer => return answer,
        }
    }
}
