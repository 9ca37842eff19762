//! Shards: each key has one owner among the nodes, and callers find it.
//!
//! A set of shards is a topic with one replica and no data, and the owner of a shard is the leader of its partition. So
//! the controller, the leader lease and the routing of calls are those of partitions.
//!
//! | Module | Job |
//! |---|---|
//! | `program` | the trait that a program implements |
//! | `nested` | calls from one shard to another |
//! | `offer` | creates the sets, and keeps this node's keys |
//! | `fitness` | decides whether this process can serve a set |
//! | `ownership` | tells the program of gains and losses |
//! | `calls` | runs the calls in between |
//! | `typed` | passes typed calls to their sets |
//! | `status` | shows the sets in the status and the readiness, and closes their last shards at a shutdown |
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

mod calls;
mod fitness;
mod metrics;
mod nested;
mod offer;
mod ownership;
mod priority;
mod program;
mod status;
mod typed;

use std::{
    fmt,
    sync::{Arc, Once},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_cluster_client::{
    BoxError, Call, Context, Lapsed, OwnerMethod, Requester,
    calls::{Addressee, CallSpec, Guarded, Handler, erase},
};
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::StartError;
use rivven_partition::{MAX_PARTITIONS_PER_TOPIC, TopicName};
use rivven_transport::{MethodSpec, Rejection, Router};
use rivven_types::Explain as _;

use self::{
    calls::ShardCall, nested::NestedCalls, offer::Offers, ownership::Owner, priority::Priority,
    status::SetStatus, typed::TypedCalls,
};
pub use self::{
    metrics::METRICS,
    program::{Shard, ShardOwner},
};

/// This node's part in a set of shards. From `Cluster::shards`.
///
/// Dropping it changes nothing: the node serves the set until it stops. `D` is the data of one shard.
pub struct Shards<D> {
    owner: Arc<Owner<D>>,
    calls: Arc<NestedCalls>,
    typed: Arc<TypedCalls>,
    requester: Requester,
}

impl<D: Send + Sync + 'static> Shards<D> {
    /// Answers the calls `C` that are sent to `owner(set, key)`, for the keys that this node owns. `handler` gets the data of
    /// the key's shard, and finds the key in [`Context::id`].
    ///
    /// Calls run concurrently, also those for one key. Each has a clone of `handler`, so a change of a captured value is lost.
    /// A handler runs to its end, and may call other owners. If it panics, the node gains the shard anew.
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: the name of `C` is not valid, or has a handler in this set already.
    pub fn on<C, F, Fut>(&self, handler: F) -> Result<(), StartError>
    where
        C: Call,
        F: FnOnce(Arc<D>, C, Context) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<C::Answer, BoxError>> + Send + 'static,
    {
        self.add(Addressee::Owner, CallSpec::of::<C>(), erase(handler))
    }

    /// Like [`Self::on`], for a `handler` that decodes and encodes by itself.
    ///
    /// # Errors
    /// As [`Self::on`].
    #[doc(hidden)]
    pub fn on_bytes(
        &self,
        addressee: Addressee,
        spec: CallSpec,
        handler: impl Fn(Arc<D>, Bytes, Context) -> BoxFuture<'static, Guarded> + Send + Sync + 'static,
    ) -> Result<(), StartError> {
        self.add(addressee, spec, Arc::new(handler))
    }

    /// Answers the calls of method `M` for the keys that this node owns. `handler` gets the data of the key's shard.
    ///
    /// Calls run concurrently, also those for one key. A handler may call other owners. If it panics, the node gains
    /// the shard anew.
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: another set or the node's router serves `M`. A call does not name its set, so
    /// each set needs methods of its own.
    pub fn serve<M, F, Fut>(&self, _method: M, handler: F) -> Result<(), StartError>
    where
        M: OwnerMethod,
        F: Fn(Arc<D>, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        self.calls.claim(&self.owner.status.name, MethodSpec::of::<M>())?;
        let served = Arc::new((Arc::clone(&self.owner), handler));
        for (priority, router) in &self.calls.inner_routers {
            // Weak, because the handler may hold the node. A stopping node drops only the handlers of its own router.
            let weak = Arc::downgrade(&served);
            let priority = *priority;
            router.register_guarded::<M, _, _>(move |_, request| {
                answer::<M, _, _, _>(weak.upgrade(), priority, request)
            });
        }
        self.calls.router.register_guarded::<M, _, _>(move |_, request| {
            answer::<M, _, _, _>(Some(Arc::clone(&served)), Priority::Ordinary, request)
        });
        Ok(())
    }

    fn add(&self, addressee: Addressee, spec: CallSpec, handler: Handler<Arc<D>>) -> Result<(), StartError> {
        let in_shard = typed::in_shard_of(&self.owner, spec, handler);
        let set: &str = self.owner.status.name.as_ref();
        let served = self
            .typed
            .served_call(addressee, spec, &self.calls, &self.requester);
        let added = served.and_then(|served| served.add(set, in_shard));
        added.map_err(|cause| StartError::InvalidService {
            message: format!("shards {set}: {cause}"),
        })
    }
}

/// Runs the handler of `served`. The outer error is the node's, and the inner one the handler's.
async fn answer<M, D, F, Fut>(
    served: Option<Arc<(Arc<Owner<D>>, F)>>,
    priority: Priority,
    request: M::Request,
) -> Result<Fut::Output, Rejection>
where
    M: OwnerMethod,
    D: Send + Sync + 'static,
    F: Fn(Arc<D>, M::Request) -> Fut,
    Fut: Future,
{
    let served = served.ok_or_else(|| Lapsed::Stopped.explain())?;
    let (owner, handler) = &*served;
    let number = rivven_hashring::key_partition(M::key(&request).as_ref(), owner.status.count);
    let call = ShardCall {
        name: M::NAME,
        priority,
        is_long_poll: M::without_wait(&request).is_some(),
    };
    owner
        .call_shard(number, call, |data| handler(data, request))
        .await
}

impl<D> fmt::Debug for Shards<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Shards").field(&self.owner.status.name).finish()
    }
}

/// All sets of shards that one node serves.
#[derive(Debug)]
pub struct ShardHost {
    node: Arc<DutySource>,
    calls: Arc<NestedCalls>,
    typed: Arc<TypedCalls>,
    is_dataless: bool,
    /// Starts the task that offers all sets.
    offers: Once,
}

impl ShardHost {
    /// Creates the host of `node`, without any set. A node without a data plane `is_dataless`.
    pub fn new(node: &Arc<DutySource>, router: &Router, is_dataless: bool) -> Self {
        Self {
            node: Arc::clone(node),
            calls: NestedCalls::new(router, &node.published),
            typed: Arc::default(),
            is_dataless,
            offers: Once::new(),
        }
    }

    /// Offers this node as an owner in the set `name` of `count` shards.
    ///
    /// # Errors
    /// The name or the count is not valid, this node serves the set already, or it has stopped.
    pub fn serve<O: ShardOwner>(
        &self,
        requester: Requester,
        name: &str,
        count: u32,
        owner: O,
    ) -> Result<Shards<O::Data>, StartError> {
        let node = &self.node;
        let status = self
            .add_set(name, count)
            .map_err(|cause| StartError::InvalidService {
                message: format!("shards {name:?}: {cause}"),
            })?;
        let program = Arc::new(owner);
        let owner = Arc::new(Owner::new(Arc::clone(&status), &self.calls.service, node));
        let duties = node.shard_duties(status.name.clone());
        node.tasks
            .spawn_essential("shard-duties", Arc::clone(&owner).run(program, duties));
        self.start_once(&requester);
        let calls = Arc::clone(&self.calls);
        Ok(Shards {
            owner,
            calls,
            typed: Arc::clone(&self.typed),
            requester,
        })
    }

    /// Starts what all sets share.
    fn start_once(&self, requester: &Requester) {
        self.offers.call_once(|| {
            let offers = Offers {
                node: Arc::clone(&self.node),
                kv: requester.kv(),
                service: Arc::clone(&self.calls.service),
                is_dataless: self.is_dataless,
            };
            self.node.tasks.spawn_essential("shard-offer", offers.run());
            self.calls.serve();
        });
    }

    fn add_set(&self, name: &str, count: u32) -> Result<Arc<SetStatus>, String> {
        let name = TopicName::new(name).map_err(|error| error.to_string())?;
        if !(1..=MAX_PARTITIONS_PER_TOPIC).contains(&count) {
            return Err(format!(
                "a set has 1 to {MAX_PARTITIONS_PER_TOPIC} shards, not {count}"
            ));
        }
        self.calls.service.add(&self.node.context, name, count)
    }
}
