//! Calls to any node that a client reaches.

use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft_client::Client;
use rivven_transport::{CallCtx, CallError, Method, Outcome};
use tokio::time::sleep;

use crate::retry::{Retry, is_refused_for_load};

/// Like [`Client::call_any`], but also retries while the node refuses the call because of load or quota, and after a
/// handler of an idempotent method has failed.
pub(super) async fn call_any<M: Method>(
    raft: &Client<ClusterState>,
    request: &M::Request,
    ctx: CallCtx,
) -> Result<M::Response, CallError> {
    let mut retry = Retry::for_method::<M>(ctx.deadline);
    loop {
        let error = match raft.call_any::<M>(request, ctx.remaining()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let is_final = error.outcome() == Outcome::NotDone && !is_refused_for_load(&error);
        match retry.pause_after(&error).filter(|_| !is_final) {
            Some(pause) => sleep(pause).await,
            None => return Err(retry.end(error)),
        }
    }
}
