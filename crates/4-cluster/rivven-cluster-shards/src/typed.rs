//! [`TypedCalls`]: serves typed calls to the owners of keys.
//!
//! The router has one handler for each name of a call. It opens the envelope, and passes the request on to the set that the
//! envelope names. So several sets can serve one type of request.

use std::{
    collections::BTreeMap,
    fmt,
    future::ready,
    sync::{Arc, Mutex, Weak},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{
    Context, Requester,
    calls::{Addressee, CallSpec, Envelope, Guarded, Handler},
    owner::called_by,
};
use rivven_transport::{Caller, Rejection, identity::Role};
use rivven_types::{codes, internal::lock};

use crate::{calls::ShardCall, nested::NestedCalls, ownership::Owner, priority::Priority};

/// Makes `handler` run in the shard of its key, if `owner` has that shard.
pub(crate) fn in_shard_of<D: Send + Sync + 'static>(
    owner: &Arc<Owner<D>>,
    spec: CallSpec,
    handler: Handler<Arc<D>>,
) -> Handler<Priority> {
    let served = Arc::new((Arc::clone(owner), handler));
    Arc::new(move |priority, request, cx| {
        let served = Arc::clone(&served);
        let call = ShardCall {
            name: spec.name,
            priority,
            is_long_poll: false,
        };
        let answer = async move {
            let (owner, handler) = &*served;
            let number = rivven_hashring::key_partition(cx.id().as_bytes(), owner.status.count);
            owner
                .call_shard(number, call, |data| handler(data, request, cx.in_current_shard()))
                .await?
        };
        answer.boxed()
    })
}

/// Typed calls that the sets of one node serve, by their names.
///
/// Only the router keeps them alive, because a handler may hold the node.
#[derive(Debug, Default)]
pub(crate) struct TypedCalls(Mutex<BTreeMap<(Addressee, &'static str), Weak<ServedCall>>>);

impl TypedCalls {
    /// Finds the call `spec`, or makes the router serve it.
    pub(crate) fn served_call(
        &self,
        addressee: Addressee,
        spec: CallSpec,
        nested: &Arc<NestedCalls>,
        requester: &Requester,
    ) -> Result<Arc<ServedCall>, String> {
        spec.check_name()?;
        let mut all = lock(&self.0);
        if let Some(served) = all.get(&(addressee, spec.name)).and_then(Weak::upgrade) {
            // The router checks the roles and the size before it knows the set.
            return match served.spec == spec {
                true => Ok(served),
                false => Err(spec.name_is_taken(spec.name)),
            };
        }
        let served = Arc::new(ServedCall {
            spec,
            nested: Arc::downgrade(nested),
            requester: requester.clone(),
            sets: Mutex::default(),
        });
        let in_router = Arc::clone(&served);
        let handler = move |caller, body: Bytes| {
            let begun = in_router.begin(caller, &body);
            begun.unwrap_or_else(|refusal| ready(Err(refusal)).boxed())
        };
        let registered = nested.router.register_bytes(spec.method(addressee), handler);
        registered.map_err(|holder| spec.name_is_taken(holder))?;
        all.insert((addressee, spec.name), Arc::downgrade(&served));
        Ok(served)
    }
}

/// One name of a call, with its handler in each set that serves it.
pub(crate) struct ServedCall {
    spec: CallSpec,
    nested: Weak<NestedCalls>,
    requester: Requester,
    sets: Mutex<BTreeMap<String, Handler<Priority>>>,
}

impl ServedCall {
    pub(crate) fn add(&self, set: &str, handler: Handler<Priority>) -> Result<(), String> {
        let mut sets = lock(&self.sets);
        if sets.contains_key(set) {
            return Err(self.spec.name_is_taken(self.spec.name));
        }
        sets.insert(set.to_owned(), handler);
        Ok(())
    }

    /// Passes the request in `body` to the handler of its set.
    fn begin(&self, caller: Caller, body: &Bytes) -> Result<BoxFuture<'static, Guarded>, Rejection> {
        let envelope = Envelope::open(body)?;
        let handler = lock(&self.sets).get(envelope.set).cloned().ok_or_else(|| {
            let cause = format!(
                "the shards {:?} have no handler of {} here",
                envelope.set, self.spec.name
            );
            Rejection::new(codes::UNKNOWN_METHOD, cause)
        })?;
        // Only nodes run the handlers of shards.
        let from = match caller.role {
            Some(Role::Node) => envelope.from,
            _ => Vec::new(),
        };
        let nested = (!from.is_empty()).then(|| self.nested.upgrade()).flatten();
        let priority = nested.map_or(Priority::Ordinary, |nested| nested.priority(&from));
        let cx = Context::new(self.requester.clone(), caller, envelope.key.to_owned());
        let request = body.slice_ref(envelope.request);
        let answer = handler(priority, request, cx);
        Ok(match from.is_empty() {
            true => answer,
            false => called_by(from, answer).boxed(),
        })
    }
}

impl fmt::Debug for ServedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServedCall").field(&self.spec.name).finish()
    }
}
