//! [`Target`]: sends typed calls to a node or to the owner of a key, and repeats them by one rule.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_transport::{CallCtx, CallError, call_key};
use rivven_types::{Explanation, NodeId, codes};

use super::{
    bodies::{decode_answer, encode_request},
    declaration::{Addressee, Call, CallSpec},
    envelope::Envelope,
};
use crate::{
    client::DEFAULT_TIMEOUT,
    error::program::Error,
    requester::{Requester, call_leader::REPLACED_GRACE, outgoing::EncodedCall},
    retry::Retry,
};

/// Time for which a call waits for a handler that no node has. A node that starts adds its handlers a moment after it answers.
const HANDLER_WAIT: Duration = Duration::from_secs(2);

/// Receiver of typed calls: any node, one node, or the owner of a key. From `any_node`, `node` and `owner` of a node, a
/// client or a [`Context`](crate::Context).
#[derive(Clone, Debug)]
#[must_use = "a target does nothing until it is called"]
pub struct Target {
    requester: Requester,
    receiver: Receiver,
    timeout: Duration,
}

#[derive(Clone, Debug)]
enum Receiver {
    AnyNode,
    Node(NodeId),
    Owner { set: String, key: String },
}

impl Target {
    /// Any node that serves a call.
    #[doc(hidden)]
    pub const fn any_node(requester: Requester) -> Self {
        Self::new(requester, Receiver::AnyNode)
    }

    /// The node `id`.
    #[doc(hidden)]
    pub const fn node(requester: Requester, id: NodeId) -> Self {
        Self::new(requester, Receiver::Node(id))
    }

    /// The owner of `key` in the shards `set`.
    #[doc(hidden)]
    pub const fn owner(requester: Requester, set: String, key: String) -> Self {
        Self::new(requester, Receiver::Owner { set, key })
    }

    const fn new(requester: Requester, receiver: Receiver) -> Self {
        Self {
            requester,
            receiver,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Sets the timeout of each call, which covers all its attempts. The default is ten seconds.
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends `request`, and returns the answer of its handler. The handler runs at most once, unless the call is
    /// [idempotent](Call::IS_IDEMPOTENT).
    ///
    /// An attempt that certainly had no effect is repeated until the timeout, so a call outlasts a node that stops and a shard
    /// that moves.
    ///
    /// Cancel safety: if the future is dropped, the handler may run, and then runs to its end.
    ///
    /// # Errors
    /// The [outcome](Error::outcome) says whether the handler may have run. It is unknown after any error of the handler.
    /// `unknown-method` says that no handler has the name of the call; it takes two seconds.
    pub async fn call<C: Call>(&self, request: &C) -> Result<C::Answer, Error> {
        let body = encode_request(request)?;
        let answer = self.send(CallSpec::of::<C>(), body).await?;
        decode_answer::<C>(&answer)
    }

    /// Sends `request` once to `node`, as if it were the owner. For checks that other nodes refuse it.
    ///
    /// # Errors
    /// As [`Self::call`]. Also fails unless this target is an owner.
    #[doc(hidden)]
    pub async fn call_as_if_owner<C: Call>(&self, node: NodeId, request: &C) -> Result<C::Answer, Error> {
        let Receiver::Owner { set, key } = &self.receiver else {
            return Err(Error::new(codes::MALFORMED_REQUEST, "the target is no owner"));
        };
        let body = encode_request(request)?;
        let spec = CallSpec::of::<C>();
        let call = self
            .requester
            .owner_call(Addressee::Owner, spec, set, key, &body)?;
        let ctx = CallCtx::timeout(self.timeout);
        decode_answer::<C>(&self.requester.send_to(node, &call, ctx).await?)
    }

    /// Part of [`Self::call`] that does not depend on the types of the call.
    fn send(&self, spec: CallSpec, body: Vec<u8>) -> BoxFuture<'_, Result<Bytes, Error>> {
        let requester = &self.requester;
        let ctx = CallCtx::timeout(self.timeout);
        let node = match &self.receiver {
            Receiver::AnyNode => None,
            Receiver::Node(id) => Some(*id),
            Receiver::Owner { set, key } => {
                let answer = async move {
                    let answer = requester
                        .call_owner_bytes(Addressee::Owner, spec, set, key, &body, ctx)
                        .await;
                    answer.map_err(|error| self.explain(spec, error))
                };
                return answer.boxed();
            }
        };
        let answer = async move {
            let call = EncodedCall {
                method: spec.method(Addressee::Node),
                body: body.into(),
            };
            let attempt = || requester.send_to_one(node, &call, ctx);
            let answer = requester.retry(&mut policy(spec, ctx), attempt).await;
            answer.map_err(|error| self.explain(spec, error))
        };
        requester.chain().scope(answer).boxed()
    }

    /// Converts the error of a call. If no handler was found, it says where the call has looked.
    fn explain(&self, spec: CallSpec, error: CallError) -> Error {
        if error.code() != codes::UNKNOWN_METHOD {
            return error.into();
        }
        let (lack, registration) = match &self.receiver {
            Receiver::AnyNode => ("no node that was reached has a".to_owned(), "serve"),
            Receiver::Node(id) => (format!("node {id} has no"), "serve"),
            Receiver::Owner { set, .. } => (format!("the owner in the shards {set:?} has no"), "on"),
        };
        let cause = format!("{lack} handler for the call {:?}", spec.name);
        let remedy = format!(
            "check the name, and that the nodes run a release that adds its handler with `{registration}`. \
             Send the call of an entity with `entity`, and that of a set of shards with `owner`"
        );
        Explanation::new(codes::UNKNOWN_METHOD, cause)
            .with_remedy(remedy)
            .into()
    }
}

impl Requester {
    /// Sends the encoded `request` of the call `spec` to the owner of `key` in the shards `set`, by the rules of
    /// [`Target::call`].
    ///
    /// # Errors
    /// As [`Self::call_owner`].
    #[doc(hidden)]
    pub async fn call_owner_bytes(
        &self,
        addressee: Addressee,
        spec: CallSpec,
        set: &str,
        key: &str,
        request: &[u8],
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        let call = &self.owner_call(addressee, spec, set, key, request)?;
        let send = move |shard| self.call_leader_at_most_once(set, shard, call, ctx, REPLACED_GRACE);
        let attempt = || self.call_owner_at_most_once(set, key.as_bytes(), ctx, send);
        // An attempt follows the owner by itself.
        let mut policy = policy(spec, ctx).only_after_unknown();
        self.chain().scope(self.retry(&mut policy, attempt)).await
    }

    /// Puts the encoded `request` into its envelope.
    fn owner_call(
        &self,
        addressee: Addressee,
        spec: CallSpec,
        set: &str,
        key: &str,
        request: &[u8],
    ) -> Result<EncodedCall, CallError> {
        let envelope = Envelope {
            set,
            key,
            from: self.calling_shards(),
            request,
        };
        let body = envelope
            .encode()
            .map_err(|error| CallError::Rejected(error.into()))?;
        let mut method = spec.method(addressee);
        method.key = Some(call_key(spec.name, key.as_bytes()));
        Ok(EncodedCall { method, body })
    }

    /// Sends `call` once: to `node`, or else to any node.
    async fn send_to_one(
        &self,
        node: Option<NodeId>,
        call: &EncodedCall,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        match node {
            Some(node) => self.send_to(node, call, ctx).await,
            // Boxed, so that the future of a call to one node is small.
            None => Box::pin(self.send_to_any(call, ctx)).await,
        }
    }
}

fn policy(spec: CallSpec, ctx: CallCtx) -> Retry {
    let policy = Retry::until(ctx.deadline).waiting_for_handler(HANDLER_WAIT);
    match spec.is_idempotent {
        true => policy.idempotent(),
        false => policy,
    }
}
