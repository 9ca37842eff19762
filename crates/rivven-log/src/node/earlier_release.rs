//! Calls of the methods that release 0.1.2 lacks.

use std::time::Duration;

use rivven_cluster::{
    NodeId,
    transport::{CallCtx, CallError, Method},
};

use super::state::Node;
use crate::wire::Replicate;

impl Node {
    /// Calls `peer`. Returns `None` if it runs an earlier release.
    ///
    /// A node that is starting lacks the method too, and must not get the trust of an earlier release. It lacks
    /// [`Replicate`] as well, which every release has and which is registered last.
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
