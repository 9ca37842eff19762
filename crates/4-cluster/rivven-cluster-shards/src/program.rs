//! [`ShardOwner`] and [`Shard`]: what a program implements to own shards, and what it gets for each.

use std::{error::Error, sync::Arc};

use rivven_cluster_client::{Lapsed, owner::ShardId};
use rivven_cluster_partitions::Lead;
use tokio::sync::watch;

/// Program's side of a set of shards: it is told when its node gains and loses one.
pub trait ShardOwner: Send + Sync + 'static {
    /// What the program keeps for each shard that it owns, such as a cache. The handlers of calls get it.
    type Data: Send + Sync + 'static;

    /// Prepares a shard that this node has gained. The previous owner has stopped, and calls wait.
    ///
    /// Nothing is copied from the previous owner, so load what you need from a store. The future is dropped if the shard
    /// moves on meanwhile. After a handler has panicked, the node loses the shard and gains it anew, with the same token.
    ///
    /// # Errors
    /// The node tries again after a pause that grows from 0.1 s to 10 s, and shows the error in its status. A shard that
    /// keeps failing moves to another node. If it works there, this node is not ready.
    fn gain(
        &self,
        shard: Shard,
    ) -> impl Future<Output = Result<Self::Data, Box<dyn Error + Send + Sync>>> + Send;

    /// Closes a shard after the last call from outside. In a planned move, the next owner waits for this, up to the
    /// node's finish time or a minute. It may call owners, also for keys of this shard.
    ///
    /// A node that was cut off learns of the loss only afterwards, and one that crashes never does. So store what you
    /// acknowledge before you answer, and use this method only to free resources or to save what you can do without.
    fn lose(&self, _data: Arc<Self::Data>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// A function stands for [`ShardOwner::gain`], and is cloned for each call. Its data is dropped after the loss.
impl<F, Fut, D> ShardOwner for F
where
    F: FnOnce(Shard) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Result<D, Box<dyn Error + Send + Sync>>> + Send,
    D: Send + Sync + 'static,
{
    type Data = D;

    fn gain(&self, shard: Shard) -> impl Future<Output = Fut::Output> + Send {
        self.clone()(shard)
    }
}

/// Ownership of one shard, from its gain to its loss. Clones refer to the same ownership.
#[derive(Clone, Debug)]
pub struct Shard {
    pub(crate) lead: Lead,
    /// Whether the shard takes no new calls. The sender is dropped once the shard is closed.
    pub(crate) is_moving: watch::Receiver<bool>,
}

impl Shard {
    /// Number of the shard, from 0.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.lead.replica().partition
    }

    /// Fencing token: higher than that of every earlier owner of this shard. Send it with each request to a protected
    /// resource, which must refuse lower ones than it has seen.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.lead.epoch().0
    }

    /// Checks that no other node can own the shard now. Needs no message. The node does this before and after each call,
    /// so only work in the background needs it.
    ///
    /// # Errors
    /// As [`Lead::check`], and [`Lapsed::Released`] once the shard is closed.
    pub fn check(&self) -> Result<(), Lapsed> {
        self.lead.check()?;
        self.is_moving.has_changed().map(drop).or(Err(Lapsed::Released))
    }

    /// Whether [`Self::moving`] has completed.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.is_moving.has_changed().is_err() || *self.is_moving.borrow()
    }

    /// Waits until the shard takes no new calls here: it moves, is lost, or is gained anew after a panic.
    ///
    /// The next owner waits for the running calls. So a handler that waits for news should answer now, and work in the
    /// background should end.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn moving(&self) {
        // An error means that the shard is closed.
        let _ = self.is_moving.clone().wait_for(|is_moving| *is_moving).await;
    }

    pub(crate) fn id(&self) -> ShardId {
        self.lead.replica().into()
    }
}
