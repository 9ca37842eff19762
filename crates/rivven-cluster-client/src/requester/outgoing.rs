//! [`Outgoing`]: a request on its way to the leader of a partition, whether it is a method's or encoded already.

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_transport::{CallCtx, CallError, Method, MethodSpec, Transport};
use rivven_transport_rpc::CalledPartition;
use rivven_types::{NodeId, codes, internal::encoding};

use crate::retry::is_temporary;

/// Request that can be sent several times, to one node after the other.
pub(crate) trait Outgoing: Sync {
    type Answer: Send;

    /// Sends the request once. With a `partition`, the node refuses it unless it leads that partition.
    fn send<'a>(
        &'a self,
        transport: &'a Transport,
        node: NodeId,
        partition: Option<CalledPartition>,
        ctx: CallCtx,
    ) -> BoxFuture<'a, Result<Self::Answer, CallError>>;

    /// Whether an attempt that has failed with `error` had no effect, and the next one may succeed.
    fn is_temporary(&self, error: &CallError) -> bool;
}

/// Request of the method `M`.
pub(crate) struct MethodCall<'a, M: Method> {
    pub(crate) request: &'a M::Request,
    /// [`Method::HAS_FALLBACK`] of `M`, or of the method that `M` carries.
    pub(crate) has_fallback: bool,
}

impl<'a, M: Method> MethodCall<'a, M> {
    pub(crate) const fn new(request: &'a M::Request) -> Self {
        Self {
            request,
            has_fallback: M::HAS_FALLBACK,
        }
    }
}

impl<M: Method> Outgoing for MethodCall<'_, M> {
    type Answer = M::Response;

    fn send<'a>(
        &'a self,
        transport: &'a Transport,
        node: NodeId,
        partition: Option<CalledPartition>,
        ctx: CallCtx,
    ) -> BoxFuture<'a, Result<M::Response, CallError>> {
        transport
            .call_leader_of::<M>(node, partition, self.request, ctx)
            .boxed()
    }

    fn is_temporary(&self, error: &CallError) -> bool {
        match error {
            // The node is still starting, or its program is older. A caller with a fallback must learn of it at once.
            CallError::Rejected(rejection) if rejection.code == codes::UNKNOWN_METHOD => !self.has_fallback,
            // A request that exceeds its limit can never be sent.
            CallError::NotSent { .. } => {
                encoding::to_vec(self.request).is_ok_and(|body| body.len() <= M::MAX_REQUEST)
            }
            _ => is_temporary(error),
        }
    }
}

/// Encoded request of a typed call, within its limit.
pub(crate) struct EncodedCall {
    pub(crate) method: MethodSpec,
    pub(crate) body: Bytes,
}

impl Outgoing for EncodedCall {
    type Answer = Bytes;

    fn send<'a>(
        &'a self,
        transport: &'a Transport,
        node: NodeId,
        partition: Option<CalledPartition>,
        ctx: CallCtx,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        let method = MethodSpec {
            partition,
            ..self.method
        };
        transport.call_bytes(node, method, self.body.clone(), ctx).boxed()
    }

    fn is_temporary(&self, error: &CallError) -> bool {
        is_temporary(error)
    }
}
