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
    /// Callers skip some checks after `None`, so that result must be certain. But the error "unknown method" can also
    /// come from a peer that is still starting and has not registered `M` yet.
    ///
    /// After that error, this function therefore calls [`Replicate`], which every release registers last. If that call
    /// succeeds, the peer has registered all its methods. The function then calls `M` again, and trusts the answer.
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
