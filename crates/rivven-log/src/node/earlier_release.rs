//! Calls RPC methods that a peer lacks if it runs release 0.1.2.

use std::time::Duration;

use rivven_cluster::{
    NodeId,
    transport::{CallCtx, CallError, Method},
};

use super::state::Node;
use crate::wire::Replicate;

impl Node {
    /// Calls the method `M` on `peer`. Returns `None` if the peer runs an earlier release that lacks the method.
    ///
    /// A peer that is still starting lacks the method too. It must not be mistaken for an earlier release, because
    /// callers skip checks for earlier releases. So if the method is unknown, this function calls [`Replicate`], which
    /// every release has and registers last. If that call works, the peer has finished starting, and `M` is tried once
    /// more.
    pub(super) async fn call_unless_earlier<M: Method>(
        &self,
        peer: NodeId,
        request: &M::Request,
        timeout: Duration,
    ) -> Result<Option<M::Response>, CallError> {
        let ctx = CallCtx::timeout(timeout);
        let call = async || match self.cluster.call::<M>(peer, request, ctx).await {
            Err(error) if error.code() == "unknown-method" => Ok(None),
            answer => answer.map(Some),
        };
        if let Some(response) = call().await? {
            return Ok(Some(response));
        }
        self.cluster.call::<Replicate>(peer, &Vec::new(), ctx).await?;
        call().await
    }
}
