//! [`Farewells`]: the reasons that other nodes gave when they stopped because of a failure, kept so that `status` can
//! show them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle};
use rivven_transport::{CallCtx, PeerIdentity, Router, methods};
use rivven_types::{NodeId, internal::lock};
use serde::{Deserialize, Serialize};

/// Maximum length of a reason, in characters.
const MAX_REASON: usize = 1_000;

/// Timeout for sending this node's reason for stopping to the other nodes.
const TIMEOUT: Duration = Duration::from_millis(500);

methods! {
    /// Call by which a failed node tells the other members why it has failed, before it exits.
    Stopped = 0x020f, "cluster.stopped", Control, 4 << 10 => 0, Stop => ();
}

/// Cause for which a node has stopped by itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Stop {
    pub(crate) reason: String,
    /// See [`RaftStatus::keeps_entries`](rivven_raft::RaftStatus::keeps_entries).
    pub(crate) keeps_entries: bool,
}

/// Latest reason that each node has given for stopping, with the identity of the process that sent it. Only nodes with
/// a certificate can have an entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Farewells(Arc<Mutex<BTreeMap<NodeId, (PeerIdentity, Stop)>>>);

impl Farewells {
    pub(crate) fn serve(&self, router: &Router) {
        let heard = Arc::clone(&self.0);
        router.register::<Stopped, _, _>(move |caller, stop| {
            lock(&heard).insert(caller.peer.node, (caller.peer, stop));
            async { Ok(()) }
        });
    }

    /// Returns the reason that each stopped node gave for stopping. If a node has since restarted and registered again,
    /// or has been removed from the cluster, its reason is discarded.
    pub(crate) fn current(&self, published: &Published, raft: &RaftHandle) -> BTreeMap<NodeId, Stop> {
        let map = published.read(|state| state.map().clone());
        let mut heard = lock(&self.0);
        heard.retain(|node, (told, _)| {
            let start = map.node(*node).map(|node| node.registration.start());
            match start {
                Some(start) => start.instance == told.instance && start.boot_epoch <= told.boot_epoch,
                None => !raft.is_shut_out(*node, told.instance),
            }
        });
        heard
            .iter()
            .map(|(node, (_, stop))| (*node, stop.clone()))
            .collect()
    }
}

/// If Raft has stopped on this node, tells the other members why.
pub(super) async fn send(raft: &RaftHandle, context: &Context) -> Option<()> {
    let status = raft.get()?.status();
    let reason: String = status
        .stopped
        .filter(|_| !status.removed)?
        .chars()
        .take(MAX_REASON)
        .collect();
    let others = status
        .voters
        .union(&status.learners)
        .filter(|node| **node != context.local.node);
    let stop = Stop {
        reason,
        keeps_entries: status.keeps_entries,
    };
    let ctx = CallCtx::timeout(TIMEOUT);
    let calls: Vec<_> = others
        .map(|node| context.transport.call::<Stopped>(*node, &stop, ctx))
        .collect();
    join_all(calls).await;
    Some(())
}
