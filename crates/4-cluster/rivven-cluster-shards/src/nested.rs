//! Calls that the handler of one shard makes to the owner of another.

use std::sync::Arc;

use bytes::Bytes;
use rivven_cluster_client::requester::NodeRequester;
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::{ServiceFuture, context::Context};
use rivven_transport::{CallCtx, CallError, Method, Outcome, Rejection, Router, decode};
use rivven_types::internal::{encoding, lock};

use crate::status::ShardService;

tokio::task_local! {
    /// Whether a shard that moves waits for the current call.
    static IS_AWAITED: bool;
}

/// Whether the current call comes from the handler of a shard that moves. A shard that moves too must admit it.
pub(super) fn is_awaited() -> bool {
    IS_AWAITED.try_with(|is_awaited| *is_awaited).unwrap_or(false)
}

/// Passes nested calls on to their methods on this node.
pub(super) fn serve(router: &Router, node: &Arc<DutySource>, service: &Arc<ShardService>) {
    // The node owns the router.
    let node = Arc::downgrade(node);
    let service = Arc::clone(service);
    NodeRequester::serve_nested_calls(router, move |(set, number), (id, name), request, ctx| {
        let node = node.upgrade();
        let method = lock(&service.methods).get(&id).cloned();
        async move {
            let unknown = || {
                Rejection::new(
                    "unknown-method",
                    format!("no set of shards on this node serves {name:?}"),
                )
            };
            let node = node.ok_or_else(unknown)?;
            let method = method.filter(|method| method.name == name).ok_or_else(unknown)?;
            let is_moving = node
                .published
                .read(|state| state.map().topic_of(set)?.partition(number)?.hand_over_to());
            let call = (method.call)(Arc::clone(&node.context), request, ctx);
            IS_AWAITED.scope(is_moving.is_some(), call).await
        }
    });
}

/// Calls `M` through this node's router, so that it is admitted and run like any other call.
pub(super) fn call_here<M: Method>(
    context: Arc<Context>,
    request: Bytes,
    ctx: CallCtx,
) -> ServiceFuture<'static, Result<Bytes, Rejection>> {
    Box::pin(async move {
        let request = decode::prefix(&request)
            .map_err(|error| Rejection::new("malformed-request", format!("{}: {error}", M::NAME)))?;
        match context
            .transport
            .call::<M>(context.local.node, &request, ctx)
            .await
        {
            Ok(response) => encoding::to_vec(&response)
                .map(Bytes::from)
                .map_err(Rejection::maybe_executed),
            Err(CallError::Rejected(rejection)) => Err(rejection),
            Err(error) if error.outcome() == Outcome::NotDone => {
                Err(Rejection::new(error.code(), error.to_string()))
            }
            Err(error) => Err(Rejection::maybe_executed(error)),
        }
    })
}
