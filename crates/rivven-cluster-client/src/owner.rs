//! [`OwnerMethod`], and calls to the owner of a key.

use bytes::Bytes;
use rivven_partition::TopicId;
use rivven_transport::{CallCtx, CallError, Method, Rejection, Router, methods};
use rivven_transport_rpc::internal::failures;
use rivven_types::internal::encoding;
use tokio::time::sleep;

use crate::{
    Client, Lapsed, LeaderError, Requester, Retry,
    client::call_leader::{REPLACED_GRACE, not_called},
    requester::NodeRequester,
};

/// Set and number of a shard.
type ShardId = (TopicId, u32);

tokio::task_local! {
    /// Shard whose handler is running.
    static HANDLER: ShardId;
}

/// Largest request and response of a nested call, which leaves room for the header of a frame.
const MAX_NESTED_BYTES: usize = (8 << 20) - 1_024;

methods! {
    /// Call that the handler of a shard makes to an owner: that shard, and the id, the name and the request of the method.
    NestedCall = 0x020e, "cluster.nested-call", Client, MAX_NESTED_BYTES => MAX_NESTED_BYTES,
        (ShardId, u16, String, Bytes) => Bytes;
}

/// Calls between the handlers of shards. A shard that moves takes no new calls, and waits for its running ones. If these call
/// another shard that moves, both would wait for each other. So such a call names its shard, and the other one admits it.
impl NodeRequester {
    /// Runs `handler` of `shard`, so that its calls of owners name that shard.
    pub fn in_shard<F: Future>(shard: ShardId, handler: F) -> impl Future<Output = F::Output> {
        HANDLER.scope(shard, handler)
    }

    /// Answers such calls. `handler` gets the calling shard, the id and the name of the method, and the encoded request.
    pub fn serve_nested_calls<F>(
        router: &Router,
        handler: impl Fn(ShardId, (u16, String), Bytes, CallCtx) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<Bytes, Rejection>> + Send + 'static,
    {
        router.register::<NestedCall, _, _>(move |caller, (shard, id, name, request)| {
            handler(shard, (id, name), request, CallCtx::until(caller.deadline))
        });
    }
}

/// Method that the owner of a key serves, in a set of shards.
///
/// The key is part of the request, so the caller and the owner cannot disagree about it.
pub trait OwnerMethod: Method {
    /// Key that `request` is about, such as the name of a customer. The same key always belongs to the same shard.
    fn key(request: &Self::Request) -> impl AsRef<[u8]>;
}

impl Requester {
    /// Calls method `M` of the node that owns the request's key, in the set of shards named `set`. The request is executed
    /// at most once, unless the method is [idempotent](Method::IS_IDEMPOTENT).
    ///
    /// Until the deadline, the call follows a shard that moves, and waits for a set that no node serves yet.
    ///
    /// Cancel safety: if the future is dropped, the owner may have acted.
    ///
    /// # Errors
    /// As [`Client::call_leader`].
    pub async fn call_owner<M: OwnerMethod>(
        &self,
        set: &str,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        let attempt = || self.call_owner_at_most_once::<M>(set, request, ctx);
        self.repeat_if_idempotent::<M, _>(ctx, attempt).await
    }

    async fn call_owner_at_most_once<M: OwnerMethod>(
        &self,
        set: &str,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        let mut retry = Retry::until(ctx.deadline);
        loop {
            let error = match self.shard_count(set, ctx).await {
                Ok(count) => {
                    let shard = rivven_hashring::key_partition(M::key(request).as_ref(), count);
                    match self.call_shard::<M>(set, shard, request, ctx).await {
                        // The set was deleted, and may return with another count.
                        Err(error) if error.code() == "unknown-topic" => error,
                        answer => return answer.map_err(|error| explained(error, set)),
                    }
                }
                Err(error @ LeaderError::UnknownTopic { .. }) => not_called(error),
                Err(error) => return Err(not_called(error)),
            };
            match retry.next_pause().filter(|_| self.is_running()) {
                Some(pause) => sleep(pause).await,
                None => return Err(explained(error, set)),
            }
        }
    }

    async fn call_shard<M: Method>(
        &self,
        set: &str,
        shard: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        let from = HANDLER
            .try_with(|from| *from)
            .ok()
            .filter(|_| self.node_id().is_some());
        let body = from.and_then(|_| encoding::to_vec(request).ok());
        let Some((from, body)) = from.zip(body.filter(|body| body.len() <= M::MAX_REQUEST)) else {
            return self
                .call_leader_at_most_once::<M>(set, shard, request, ctx, REPLACED_GRACE)
                .await;
        };
        let nested = (from, M::ID, M::NAME.to_owned(), body.into());
        let call = Box::pin(self.call_leader::<NestedCall>(set, shard, &nested, ctx));
        let answer = call.await.map_err(failures::for_program)?;
        let malformed = |error| {
            CallError::Rejected(Rejection::new(
                "malformed-response",
                format!("{}: {error}", M::NAME),
            ))
        };
        rivven_transport::decode::prefix(&answer).map_err(malformed)
    }
}

/// Replaces the advice about partitions in `error` with advice about shards.
fn explained(mut error: CallError, set: &str) -> CallError {
    if let CallError::Rejected(Rejection { code, message, .. }) = &mut error {
        if code == "unknown-topic" || code == "leaderless" {
            *message = format!(
                "no node serves a set of shards named {set}; check the name, and that the nodes call `shards`"
            );
        } else if code == Lapsed::NotOpen.code() {
            *message =
                format!("the owner in {set} has not gained its shard in time; see `rivven-node status`");
        } else if code == Lapsed::Superseded.code() {
            *message = format!(
                "no owner in {set} has taken the call in time; check that {set} is the set that serves this method, and see \
                 `rivven-node status`"
            );
        }
    }
    error
}

impl Client {
    /// [`Requester::call_owner`] from this client.
    ///
    /// # Errors
    /// As [`Self::call_leader`].
    pub async fn call_owner<M: OwnerMethod>(
        &self,
        set: &str,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        Requester::from(self).call_owner::<M>(set, request, ctx).await
    }
}
