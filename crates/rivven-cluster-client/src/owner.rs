//! [`OwnerMethod`], and calls to the owner of a key.
//!
//! A shard that moves takes no new calls, and waits for its running ones. If these call another shard that moves, both
//! would wait for each other. So such a call names the shards that wait for it, in a [`NestedCall`] or in the envelope
//! of a typed call, and the other shard admits it.

use bytes::Bytes;
use rivven_partition::TopicId;
use rivven_transport::{CallCtx, CallError, Method, Rejection, call_key, decode, methods};
use rivven_transport_rpc::internal::failures;
use rivven_types::{
    Explanation, codes,
    internal::{appended, encoding},
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    Client, LeaderError, Requester, Retry,
    requester::{
        call_leader::{REPLACED_GRACE, Unanswered},
        outgoing::MethodCall,
    },
};

/// Set and number of a shard.
pub type ShardId = (TopicId, u32);

tokio::task_local! {
    /// Shards whose handlers wait for the running code, from the outermost. They only name the origin of a call: the called
    /// node decides from the partition map what that call may do.
    static CALLING_SHARDS: Vec<ShardId>;
}

/// Number of calling shards that a call names. Those further out are left off.
pub const MAX_CALLING_SHARDS: usize = 16;

/// Largest request and response of a nested call, which leaves room for the header of a frame.
const MAX_NESTED_BYTES: usize = (8 << 20) - 1_024;

methods! {
    /// Call that the handler of a shard makes to an owner.
    pub NestedCall = 0x020e, "cluster.nested-call", Client, MAX_NESTED_BYTES => MAX_NESTED_BYTES, NestedRequest => Bytes;
}

/// Request of a [`NestedCall`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NestedRequest {
    /// Shard whose handler makes the call.
    pub from: ShardId,
    /// Id of the called method.
    pub id: u16,
    /// Name of the called method.
    pub name: String,
    /// Encoded request of that method.
    pub request: Bytes,
    /// Checksum of the types in `request`. Release 0.1.5 sends none.
    #[serde(deserialize_with = "appended")]
    pub shape: Option<u32>,
    /// Shards whose handlers wait for that of `from`. Release 0.1.5 sends none.
    #[serde(deserialize_with = "appended")]
    pub outer: Vec<ShardId>,
}

/// Runs `handler` of `shard`, so that its calls of owners name that shard.
pub fn in_shard<F: Future>(shard: ShardId, handler: F) -> impl Future<Output = F::Output> {
    let mut shards = CALLING_SHARDS.try_with(Vec::clone).unwrap_or_default();
    shards.retain(|outer| *outer != shard);
    shards.push(shard);
    called_by(shards, handler)
}

/// Runs `call`, which the handlers of `shards` wait for.
pub fn called_by<F: Future>(mut shards: Vec<ShardId>, call: F) -> impl Future<Output = F::Output> {
    shards.drain(..shards.len().saturating_sub(MAX_CALLING_SHARDS));
    CALLING_SHARDS.scope(shards, call)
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
        let key = M::key(request).as_ref().to_vec();
        let chain = self.chain().with_key(call_key(M::NAME, &key));
        let send = |shard| self.call_shard::<M>(set, shard, request, ctx);
        let attempt = || self.call_owner_at_most_once(set, &key, ctx, send);
        chain.scope(self.repeat_if_idempotent::<M, _>(ctx, attempt)).await
    }

    /// Shards whose handlers wait for a call that is made now. Empty in a client.
    pub(crate) fn calling_shards(&self) -> Vec<ShardId> {
        if let Some(shards) = &self.shards {
            return shards.to_vec();
        }
        let shards = self
            .node_id()
            .and_then(|_| CALLING_SHARDS.try_with(Vec::clone).ok());
        shards.unwrap_or_default()
    }

    /// Makes the calls of this requester name the shards that wait for the running handler, also from other tasks.
    pub(crate) fn keep_calling_shards(&mut self) {
        self.shards = CALLING_SHARDS.try_with(|shards| shards.as_slice().into()).ok();
    }

    /// Waits for the shards `set`, and calls the owner of `key` with `send`, which gets the number of its shard.
    pub(crate) async fn call_owner_at_most_once<T, F: Future<Output = Result<T, Unanswered>>>(
        &self,
        set: &str,
        key: &[u8],
        ctx: CallCtx,
        send: impl Fn(u32) -> F,
    ) -> Result<T, CallError> {
        let mut retry = Retry::until(ctx.deadline);
        loop {
            let answer = match self.shard_count(set, ctx).await {
                Ok(count) => send(rivven_hashring::key_partition(key, count)).await,
                Err(error) => Err(Unanswered::NoLeader(error)),
            };
            let error = match answer {
                Ok(response) => return Ok(response),
                // The set may be created in time, or return with another count.
                Err(Unanswered::NoLeader(error @ LeaderError::UnknownTopic { .. })) => error,
                Err(Unanswered::NoLeader(error @ LeaderError::Leaderless { .. })) => {
                    return Err(not_served(&error, set));
                }
                Err(error) => return Err(error.into()),
            };
            match retry.next_pause().filter(|_| self.is_running()) {
                Some(pause) => sleep(pause).await,
                None => return Err(not_served(&error, set)),
            }
        }
    }

    async fn call_shard<M: Method>(
        &self,
        set: &str,
        shard: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, Unanswered> {
        let mut outer = self.calling_shards();
        let from = outer.pop();
        let body = from.and_then(|_| encoding::to_vec(request).ok());
        let Some((from, body)) = from.zip(body.filter(|body| body.len() <= M::MAX_REQUEST)) else {
            let call = MethodCall::<M>::new(request);
            return self
                .call_leader_at_most_once(set, shard, &call, ctx, REPLACED_GRACE)
                .await;
        };
        let nested = NestedRequest {
            from,
            id: M::ID,
            name: M::NAME.to_owned(),
            request: body.into(),
            shape: Some(decode::shape_of(request)),
            outer,
        };
        let nested = MethodCall::<NestedCall> {
            request: &nested,
            has_fallback: M::HAS_FALLBACK,
        };
        let call = self.call_leader_at_most_once(set, shard, &nested, ctx, REPLACED_GRACE);
        let answer = Box::pin(call).await.map_err(|error| match error {
            Unanswered::Call(error) => Unanswered::Call(failures::for_program(error)),
            no_leader @ Unanswered::NoLeader(_) => no_leader,
        })?;
        decode::answer(&answer).map_err(|error| {
            let malformed = Rejection::new(codes::MALFORMED_RESPONSE, format!("{}: {error}", M::NAME));
            Unanswered::Call(CallError::Rejected(malformed))
        })
    }
}

/// Error of a call that has found no owner in `set`, for the reason `error`.
fn not_served(error: &LeaderError, set: &str) -> CallError {
    let cause = format!("no node serves a set of shards named {set}");
    let error = Explanation::from_message(error.code(), &cause);
    CallError::Rejected(
        error
            .with_remedy("check the name, and that the nodes call `shards`")
            .into(),
    )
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
