//! [`Reports`]: fetches the sizes of the replicas for the controller. The fetch runs in the background, so that no
//! election of a partition leader waits for a slow node.

use std::{sync::Arc, time::Duration};

use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::context::Context;
use rivven_partition::{InSyncRule, PartitionMap, Usage};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::usage::{self, wire::Detail};

/// Timeout of a call that asks a node for its replica sizes.
///
/// The rebuild of a replica must not wait for a node that does not answer. After this timeout, the controller therefore
/// continues, and assumes that the node has unlimited capacity.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum time for which fetched sizes are reused.
const LIFETIME: Duration = Duration::from_secs(5);
/// Fetched sizes are cached for at least this many times as long as the fetch took.
const LIFETIME_FACTOR: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Reports {
    pub(super) usage: watch::Sender<Option<Arc<Usage>>>,
    pub(super) are_wanted: watch::Sender<bool>,
}

impl Reports {
    /// Returns the cached replica sizes, or `None` if they must be fetched first. While the result is `None`, the
    /// controller must not start to copy replicas.
    pub(super) fn current(&self, map: &PartitionMap) -> Option<Arc<Usage>> {
        match map.effective().in_sync() {
            InSyncRule::LiveReplica => Some(Arc::default()),
            InSyncRule::Reported => self.usage.borrow().clone(),
        }
    }

    /// Fetches the replica sizes from the nodes whenever the controller sets `are_wanted`. Never returns.
    pub(super) async fn fetch(&self, context: &Context, published: &Published, peers: &Peers) {
        let mut are_wanted = self.are_wanted.subscribe();
        while are_wanted.wait_for(|are_wanted| *are_wanted).await.is_ok() {
            let began = Instant::now();
            let map = published.read(|state| state.map().clone());
            let answers = usage::ask(context, peers, &map, Detail::All, TIMEOUT).await;
            drop(map);
            self.usage.send_replace(Some(Arc::new(answers.usage)));
            sleep(LIFETIME.max(began.elapsed() * LIFETIME_FACTOR)).await;
            self.are_wanted.send_replace(false);
            self.usage.send_replace(None);
        }
    }
}
