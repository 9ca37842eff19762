//! [`OwnerMethod`], and calls to the owner of a key.

use rivven_transport::{CallCtx, CallError, Method};
use tokio::time::sleep;

use crate::{Client, LeaderError, Requester, Retry, client::call_leader::not_called};

/// Method that the owner of a key serves, in a set of shards.
///
/// The key is part of the request, so the caller and the owner cannot disagree about it.
pub trait OwnerMethod: Method {
    /// Key that `request` is about, such as the name of a customer. The same key always belongs to the same shard.
    fn key(request: &Self::Request) -> impl AsRef<[u8]>;
}

impl Requester {
    /// Calls method `M` of the node that owns the request's key, in the set of shards named `set`. The request is executed
    /// at most once.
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
        let mut retry = Retry::until(ctx.deadline);
        loop {
            let error = match self.shard_count(set, ctx).await {
                Ok(count) => {
                    let shard = rivven_hashring::key_partition(M::key(request).as_ref(), count);
                    match self.call_leader::<M>(set, shard, request, ctx).await {
                        // The set was deleted, and may return with another count.
                        Err(error) if error.code() == "unknown-topic" => error,
                        answer => return answer,
                    }
                }
                Err(error @ LeaderError::UnknownTopic { .. }) => not_called(error),
                Err(error) => return Err(not_called(error)),
            };
            match retry.next_pause().filter(|_| self.is_running()) {
                Some(pause) => sleep(pause).await,
                None => return Err(error),
            }
        }
    }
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
