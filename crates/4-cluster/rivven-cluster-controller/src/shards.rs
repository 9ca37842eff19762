//! Shards: each key has one owner among the nodes, and callers find it.
//!
//! A set of shards is a topic with one replica and no data, and the owner of a shard is the leader of its partition. So
//! the controller, the leader lease and the routing of calls are those of partitions.
//!
//! | Module | Job |
//! |---|---|
//! | `program` | the trait that a program implements |
//! | `servers` | the keys that tell the controller which nodes serve a set |
//! | `nested` | calls from one shard to another |
//! | `offer` | creates the set, and keeps this node's key |
//! | `ownership` | tells the program of gains and losses, and runs the calls in between |

mod nested;
mod offer;
mod ownership;
mod program;
pub(crate) mod servers;

use std::{fmt, sync::Arc};

use rivven_cluster_client::{Kv, OwnerMethod};
use rivven_cluster_runtime::StartError;
use rivven_partition::{MAX_PARTITIONS_PER_TOPIC, TopicName};
use rivven_transport::{Rejection, Router};
use rivven_transport_rpc::internal::Dispatch as _;
use rivven_types::internal::lock;

use self::ownership::Owner;
pub use self::program::{Shard, ShardOwner};
use crate::{
    duty::DutySource,
    shard_status::{ServedMethod, SetStatus, ShardService},
};

/// This node's part in a set of shards. From `Cluster::shards`.
///
/// Dropping it changes nothing: the node serves the set until it stops. `D` is the data of one shard.
pub struct Shards<D> {
    owner: Arc<Owner<D>>,
    router: Router,
    service: Arc<ShardService>,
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
            name: M::NAME,
            call: nested::call_here::<M>,
        };
        let served = lock(&self.service.methods).entry(M::ID).or_insert(method).clone();
        if served.set != *set || served.name != M::NAME {
            let message = format!(
                "shards {set}: the id of {} belongs to {} in the set {}; give each set its own methods, with ids of their own",
                M::NAME,
                served.name,
                served.set
            );
            return Err(StartError::InvalidService { message });
        }
        let shared = Arc::new((Arc::clone(&self.owner), handler));
        self.router.register_guarded::<M, _, _>(move |request| {
            let shared = Arc::clone(&shared);
            async move {
                let (owner, handler) = &*shared;
                let number = rivven_hashring::key_partition(M::key(&request).as_ref(), owner.status.count);
                owner.call(number, M::NAME, |data| handler(data, request)).await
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

impl DutySource {
    /// Offers this node as an owner in the set `name` of `count` shards.
    ///
    /// # Errors
    /// The name or the count is not valid, this node serves the set already, or it has stopped.
    pub fn serve_shards<O: ShardOwner>(
        self: &Arc<Self>,
        router: Router,
        kv: Kv,
        name: &str,
        count: u32,
        owner: O,
    ) -> Result<Shards<O::Data>, StartError> {
        let status = self
            .add_set(name, count)
            .map_err(|cause| StartError::InvalidService {
                message: format!("shards {name:?}: {cause}"),
            })?;
        let program = Arc::new(owner);
        let owner = Arc::new(Owner::new(Arc::clone(&status), self));
        let duties = self.shard_duties(status.name.clone());
        self.tasks
            .spawn_essential("shard-duties", Arc::clone(&owner).run(program, duties));
        self.tasks
            .spawn_essential("shard-offer", offer::run(Arc::clone(self), kv, status));
        nested::serve(&router, self);
        let service = Arc::clone(&self.shards);
        Ok(Shards {
            owner,
            router,
            service,
        })
    }

    fn add_set(&self, name: &str, count: u32) -> Result<Arc<SetStatus>, String> {
        let name = TopicName::new(name).map_err(|error| error.to_string())?;
        if !(1..=MAX_PARTITIONS_PER_TOPIC).contains(&count) {
            return Err(format!(
                "a set has 1 to {MAX_PARTITIONS_PER_TOPIC} shards, not {count}"
            ));
        }
        self.shards.add(&self.context, name, count)
    }
}
