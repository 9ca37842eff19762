//! Shards: each key has one owner among the nodes, and callers find it.
//!
//! A set of shards is a topic with one replica and no data, and the owner of a shard is the leader of its partition. So
//! the controller, the leader lease and the routing of calls are those of partitions.
//!
//! | Module | Job |
//! |---|---|
//! | `program` | the trait that a program implements |
//! | `nested` | calls from one shard to another |
//! | `offer` | creates the set, and keeps this node's key |
//! | `ownership` | tells the program of gains and losses, and runs the calls in between |
//! | `status` | shows the sets in the status, and closes their last shards at a shutdown |
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

mod nested;
mod offer;
mod ownership;
mod program;
mod status;

use std::{fmt, sync::Arc};

use rivven_cluster_client::{Kv, Lapsed, OwnerMethod};
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::StartError;
use rivven_partition::{MAX_PARTITIONS_PER_TOPIC, TopicName};
use rivven_transport::{MethodSpec, Rejection, Router};
use rivven_types::{Explain as _, internal::lock};

pub use self::program::{Shard, ShardOwner};
use self::{
    nested::{NestedCalls, Priority},
    ownership::Owner,
    status::{ServedMethod, SetStatus},
};

/// This node's part in a set of shards. From `Cluster::shards`.
///
/// Dropping it changes nothing: the node serves the set until it stops. `D` is the data of one shard.
pub struct Shards<D> {
    owner: Arc<Owner<D>>,
    calls: Arc<NestedCalls>,
}

impl<D: Send + Sync + 'static> Shards<D> {
    /// Answers the calls of method `M` for the keys that this node owns. `handler` gets the data of the key's shard.
    ///
    /// Calls run concurrently, also those for one key. A handler may call other owners.
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: another set serves the id of `M`. A call does not name its set, so each set needs
    /// methods of its own.
    pub fn serve<M, F, Fut>(&self, _method: M, handler: F) -> Result<(), StartError>
    where
        M: OwnerMethod,
        F: Fn(Arc<D>, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        let set = &self.owner.status.name;
        let method = ServedMethod {
            set: set.clone(),
            spec: MethodSpec::of::<M>(),
        };
        let served = lock(&self.calls.service.methods)
            .entry(M::ID)
            .or_insert(method)
            .clone();
        if served.set != *set || served.spec.name != M::NAME {
            let message = format!(
                "shards {set}: the id of {} belongs to {} in the set {}; give each set its own methods, with ids of their own",
                M::NAME,
                served.spec.name,
                served.set
            );
            return Err(StartError::InvalidService { message });
        }
        let served = Arc::new((Arc::clone(&self.owner), handler));
        // Weak, because the handler may hold the node. A stopping node drops only the handlers of its own router.
        let weak = Arc::downgrade(&served);
        self.calls.awaited.register_guarded::<M, _, _>(move |_, request| {
            let served = weak.upgrade();
            async move {
                let served = served.ok_or_else(|| Lapsed::Stopped.explain())?;
                let (owner, handler) = &*served;
                owner.call::<M, _>(request, Priority::Awaited, handler).await
            }
        });
        self.calls.router.register_guarded::<M, _, _>(move |_, request| {
            let served = Arc::clone(&served);
            async move {
                let (owner, handler) = &*served;
                owner.call::<M, _>(request, Priority::Ordinary, handler).await
            }
        });
        Ok(())
    }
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
}

impl ShardHost {
    /// Creates the host of `node`, without any set.
    pub fn new(node: &Arc<DutySource>, router: &Router) -> Self {
        Self {
            node: Arc::clone(node),
            calls: NestedCalls::new(router, &node.published),
        }
    }

    /// Offers this node as an owner in the set `name` of `count` shards.
    ///
    /// # Errors
    /// The name or the count is not valid, this node serves the set already, or it has stopped.
    pub fn serve<O: ShardOwner>(
        &self,
        kv: Kv,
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
        let owner = Arc::new(Owner::new(Arc::clone(&status), node));
        let duties = node.shard_duties(status.name.clone());
        node.tasks
            .spawn_essential("shard-duties", Arc::clone(&owner).run(program, duties));
        node.tasks
            .spawn_essential("shard-offer", offer::run(Arc::clone(node), kv, status));
        self.calls.serve();
        let calls = Arc::clone(&self.calls);
        Ok(Shards { owner, calls })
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
