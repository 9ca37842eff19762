//! [`serve`]: the handler of heartbeats on a node.

mod cleanup;
mod report;
pub(crate) mod state;
mod writer;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, Consistency, NodeId, Singleton,
    identity::Rights,
    locks::LockError,
    transport::{CallCtx, CallError, Rejection},
};
use rivven_types::{Explain as _, codes, internal::lock};
use tokio::time::{Instant, sleep};

use self::state::Service;
use crate::{
    coordinator::Room,
    record::{HEAD, Head, decode},
    wire::{Heartbeat, Reply, Request},
};

/// Name of the singleton.
const SINGLETON: &str = "rivven.groups";

/// Interval at which a node that waits for the coordinator checks whether another has taken over.
const COORDINATOR_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Offers groups on this node. Call it once on every node of the cluster.
///
/// One node at a time is the coordinator, and the other nodes relay requests to it. The returned handle can be dropped.
/// Calling [`Singleton::stop`] on it keeps this node from being the coordinator.
///
/// # Errors
/// As [`Cluster::singleton`].
pub fn serve(cluster: &Cluster) -> Result<Singleton, LockError> {
    let service = Arc::new(Service {
        cluster: cluster.downgrade(),
        kv: cluster.kv(),
        active: Mutex::new(None),
        timers: Mutex::new(None),
    });
    let handler = Arc::clone(&service);
    cluster
        .router()
        .register::<Heartbeat, _, _>(move |caller, request| {
            Arc::clone(&handler).handle(request, caller.rights, caller.peer.node, caller.deadline)
        });
    let partitions = cluster.partitions();
    cluster.tasks().spawn_loop(
        "group-report",
        report::run(Arc::clone(&service), partitions.clone()),
    );
    cluster.singleton(SINGLETON, move |run| {
        writer::coordinate(Arc::clone(&service), partitions.clone(), run)
    })
}

impl Service {
    async fn handle(
        self: Arc<Self>,
        mut request: Request,
        rights: Rights,
        peer: NodeId,
        deadline: Instant,
    ) -> Result<Reply, Rejection> {
        request.check().map_err(|error| error.explain())?;
        if let Some(caller) = rights.sender() {
            request.client = Some(caller.name.clone());
            request.host = caller.address.map(|address| address.to_string());
        } else if !request.is_relayed && request.host.is_none() {
            request.host = Some(format!("node {peer}"));
        }
        let active = lock(&self.active).clone();
        let Some(active) = active else {
            return self.relay(request, deadline).await;
        };
        let answer = active.answer(&request, self.room_for(&request).await?).await?;
        let nodes = lock(&active.state).nodes.clone();
        Ok(Reply::new(answer, self.cluster.me().node, nodes))
    }

    /// Quota that is available to a request that sets a subscription. Returns `None` for other requests, and if no
    /// quota applies.
    async fn room_for(&self, request: &Request) -> Result<Option<Room>, Rejection> {
        let (Some(client), Some(_)) = (&request.client, request.sources()) else {
            return Ok(None);
        };
        let Some(cluster) = self.cluster.upgrade() else {
            return Ok(None);
        };
        let all = cluster.client_use().await;
        let all = all.map_err(|error| Rejection::new(codes::NO_COORDINATOR, error.to_string()))?;
        let own = all.clients.get(client).map_or(0, |used| used.bytes);
        Ok(Some(Room {
            client: all.quota.bytes.saturating_sub(own),
            total: all.total.limit.bytes.saturating_sub(all.total.used.bytes),
        }))
    }

    /// Relays a request to the coordinator. A relayed request never waits for changes, because only few calls between
    /// two nodes can be in flight.
    async fn relay(&self, mut request: Request, deadline: Instant) -> Result<Reply, Rejection> {
        let me = self.cluster.me().node;
        let coordinator = self.coordinator().await;
        let Some(node) = coordinator.filter(|node| *node != me && !request.is_relayed) else {
            return Err(Rejection::new(
                codes::NO_COORDINATOR,
                format!("node {me} knows of none"),
            ));
        };
        (request.wait, request.is_relayed) = (Duration::ZERO, true);
        let reply = self
            .cluster
            .call::<Heartbeat>(node, &request, CallCtx::until(deadline));
        // A worker has few attempts in flight. If they all waited for a dead coordinator, none would reach the next.
        tokio::select! {
            biased;
            reply = reply => reply.map_err(|error| match error {
                CallError::Rejected(rejection) => rejection,
                error => Rejection::maybe_executed(error),
            }),
            () = self.replaced(node) => {
                Err(Rejection::maybe_executed(format!("node {node} is no longer the coordinator")))
            }
        }
    }

    /// Coordinator according to the keys that this node has applied.
    async fn coordinator(&self) -> Option<NodeId> {
        let entry = self.kv.get(HEAD, Consistency::Stale).await.ok()??;
        Some(decode::<Head>(HEAD, &entry.value).ok()?.node)
    }

    /// Completes once another node than `coordinator` has taken over.
    async fn replaced(&self, coordinator: NodeId) {
        loop {
            sleep(COORDINATOR_CHECK_INTERVAL).await;
            if self.coordinator().await.is_some_and(|node| node != coordinator) {
                return;
            }
        }
    }
}
