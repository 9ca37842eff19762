//! [`Cluster::call_leader`], and the [`Requester`] of a node.

use std::sync::Arc;

use rivven_cluster_client::{
    Requester,
    requester::{NodeRequester, SharedValues},
};
use rivven_transport::{CallCtx, CallError, Method};

use crate::Cluster;

impl From<&Cluster> for Requester {
    fn from(cluster: &Cluster) -> Self {
        cluster.0.requester.get_or_init(|| requester_of(cluster)).clone()
    }
}

fn requester_of(cluster: &Cluster) -> Requester {
    let node = Arc::downgrade(&cluster.0);
    let parts = NodeRequester {
        id: cluster.node_id(),
        kv: cluster.kv(),
        published: Arc::clone(&cluster.0.published),
        tasks: cluster.0.tasks.clone(),
        lifecycle: cluster.lifecycle(),
        shared: SharedValues::default(),
        transport: Box::new(move || Some(node.upgrade()?.context.transport.clone())),
    };
    parts.into_requester()
}

impl Cluster {
    /// Calls method `M` of the node that leads a partition, which may be this one, by the rules of
    /// [`Client::call_leader`](crate::Client::call_leader).
    ///
    /// Cancel safety: if the future is dropped, the leader may have acted.
    ///
    /// # Errors
    /// [`CallError`] of the last attempt; its [`outcome`](CallError::outcome) says whether a leader may have acted.
    /// Topics that this node has not heard of yet are rejected with `unknown-topic`.
    pub async fn call_leader<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        Requester::from(self)
            .call_leader::<M>(topic, partition, request, ctx)
            .await
    }
}
