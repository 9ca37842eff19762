//! Shards: each key has one owner among the nodes, and callers find it.
//!
//! A set of shards is a topic with one replica and no data, and the owner of a shard is the leader of its partition. So
//! the controller, the leader lease and the routing of calls are those of partitions.
//!
//! | Module | Job |
//! |---|---|
//! | `program` | the trait that a program implements |
//! | `servers` | the keys that tell the controller which nodes serve a set |
//! | `offer` | creates the set, and keeps this node's key |
//! | `ownership` | tells the program of gains and losses, and runs the calls in between |

mod offer;
mod ownership;
mod program;
pub(crate) mod servers;

use std::{fmt, sync::Arc};

use rivven_cluster_client::{Kv, OwnerMethod};
use rivven_cluster_runtime::StartError;
use rivven_partition::{MAX_PARTITIONS_PER_TOPIC, TopicName};
use rivven_transport::{Rejection, Router};

use self::ownership::Owner;
pub use self::program::{Shard, ShardOwner};
use crate::{duty::DutySource, shard_status::SetStatus};

/// This node's part in a set of shards. From `Cluster::shards`.
///
/// Dropping it changes nothing: the node serves the set until it stops.
pub struct Shards<O: ShardOwner> {
    owner: Arc<Owner<O>>,
    router: Router,
}

impl<O: ShardOwner> Shards<O> {
    /// Answers the calls of method `M` for the keys that this node owns. `handler` gets the data of the key's shard.
    ///
    /// Calls run concurrently, also those for one key. A method belongs to one set.
    pub fn serve<M, F, Fut>(&self, _method: M, handler: F) -> &Self
    where
        M: OwnerMethod,
        F: Fn(Arc<O::Data>, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        let shared = Arc::new((Arc::clone(&self.owner), handler));
        self.router.register::<M, _, _>(move |_, request| {
            let shared = Arc::clone(&shared);
            async move {
                let (owner, handler) = &*shared;
                let number = rivven_hashring::key_partition(M::key(&request).as_ref(), owner.status.count);
                owner.call(number, M::NAME, |data| handler(data, request)).await
            }
        });
        self
    }
}

impl<O: ShardOwner> fmt::Debug for Shards<O> {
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
    ) -> Result<Shards<O>, StartError> {
        let status = self
            .add_set(name, count)
            .map_err(|cause| StartError::InvalidService {
                message: format!("shards {name:?}: {cause}"),
            })?;
        let owner = Arc::new(Owner::new(owner, Arc::clone(&status), self));
        let duties = self.shard_duties(status.name.clone());
        self.tasks.spawn(Arc::clone(&owner).run(duties));
        self.tasks.spawn(offer::run(Arc::clone(self), kv, status));
        Ok(Shards { owner, router })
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
