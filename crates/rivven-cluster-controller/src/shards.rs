//! Shards: each key has one owner among the nodes, and callers find it.
//!
//! A set of shards is a topic with one replica and no data, and the owner of a shard is the leader of its partition. So
//! the controller, the leader lease and the routing of calls are those of partitions.
//!
//! | Module | Job |
//! |---|---|
//! | `servers` | the keys that tell the controller which nodes serve a set |
//! | `offer` | creates the set, and keeps this node's key |
//! | `ownership` | tells the program of gains and losses, and runs the calls in between |
//! | `service` | shows the sets in the status, and ends them at a shutdown |

mod offer;
mod ownership;
pub(crate) mod servers;
mod service;

use std::{error::Error, fmt, sync::Arc};

use rivven_cluster_client::{Kv, Lapsed, OwnerMethod};
use rivven_cluster_runtime::StartError;
use rivven_partition::{MAX_PARTITIONS_PER_TOPIC, TopicName};
use rivven_transport::{Rejection, Router};

pub(crate) use self::service::ShardService;
use self::{ownership::Owner, service::SetStatus};
use crate::{Lead, duty::DutySource};

/// Program's side of a set of shards: it is told when its node gains and loses one.
pub trait ShardOwner: Send + Sync + 'static {
    /// What the program keeps for each shard that it owns, such as a cache. The handlers of calls get it.
    type Data: Send + Sync + 'static;

    /// Prepares a shard that this node has gained. The previous owner has stopped, and calls wait.
    ///
    /// Nothing is copied from the previous owner, so load what you need from a store. The future is dropped if the shard
    /// moves on meanwhile.
    ///
    /// # Errors
    /// The node tries again after a pause that grows from 0.1 s to 10 s, and shows the error in its status.
    fn gain(
        &self,
        shard: Shard,
    ) -> impl Future<Output = Result<Self::Data, Box<dyn Error + Send + Sync>>> + Send;

    /// Closes a shard after its last call. In a planned move, the next owner waits for this, up to a minute.
    ///
    /// A node that was cut off learns of the loss only afterwards, and one that crashes never does. So store what you
    /// acknowledge before you answer, and use this method only to free resources or to save what you can do without.
    fn lose(&self, _data: Arc<Self::Data>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// A function stands for [`ShardOwner::gain`]. Its data is dropped after the loss.
impl<F, Fut, D> ShardOwner for F
where
    F: Fn(Shard) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<D, Box<dyn Error + Send + Sync>>> + Send,
    D: Send + Sync + 'static,
{
    type Data = D;

    fn gain(&self, shard: Shard) -> impl Future<Output = Fut::Output> + Send {
        self(shard)
    }
}

/// Ownership of one shard, from its gain to its loss. Clones refer to the same ownership.
#[derive(Clone, Debug)]
pub struct Shard(Lead);

impl Shard {
    /// Number of the shard, from 0.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.0.replica().partition
    }

    /// Fencing token: higher than that of every earlier owner of this shard. Send it with each request to a protected
    /// resource, which must refuse lower ones than it has seen.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.0.epoch().0
    }

    /// Checks that no other node can own the shard now. Needs no message. The node does this before and after each call,
    /// so only work in the background needs it.
    ///
    /// # Errors
    /// As [`Lead::check`].
    pub fn check(&self) -> Result<(), Lapsed> {
        self.0.check().map(drop)
    }
}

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
