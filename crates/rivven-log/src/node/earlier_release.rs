//! Calls RPC methods that were added after release 0.1.2, and detects peers that are too old to have them.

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
    /// The error "unknown method" does not prove an earlier release, because a peer that is still starting returns it
    /// too. The difference matters, because callers skip some checks for earlier releases.
    ///
    /// So after that error, this function calls [`Replicate`], the method that every release registers last during its
    /// start. If `Replicate` succeeds, the peer has finished starting, and a second call of `M` decides the result.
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
