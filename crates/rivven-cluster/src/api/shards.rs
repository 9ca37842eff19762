//! [`Cluster::shards`] and [`Cluster::call_owner`].

use rivven_cluster_client::{OwnerMethod, Requester};
use rivven_cluster_shards::{ShardOwner, Shards};
use rivven_transport::{CallCtx, CallError};

use crate::{Cluster, StartError};

impl Cluster {
    /// Makes this node serve the set `name` of `count` shards. See the module [`shards`](crate::shards).
    ///
    /// The first node creates the set. Its name has the form of a topic's, and its count never changes: choose about ten
    /// times the largest number of nodes. A node with another count gets no shards, and reports `shards-not-served`.
    ///
    /// The node is ready only once it has gained a shard of the set, and while it fails none that other nodes can gain.
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: the name or the count is not valid, or this node serves the set already.
    pub fn shards<O: ShardOwner>(
        &self,
        name: &str,
        count: u32,
        owner: O,
    ) -> Result<Shards<O::Data>, StartError> {
        self.0.shards.serve(Requester::from(self), name, count, owner)
    }

    /// [`Requester::call_owner`] from this node, which need not serve the set.
    ///
    /// # Errors
    /// As [`Self::call_leader`].
    pub async fn call_owner<M: OwnerMethod>(
        &self,
        set: &str,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        Requester::from(self).call_owner::<M>(set, request, ctx).await
    }
}
