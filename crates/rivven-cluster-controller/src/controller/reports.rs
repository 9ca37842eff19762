//! [`Reports`]: fetches the sizes of the replicas beside the rounds of the controller, so that no election waits for a
//! slow node.

use std::{sync::Arc, time::Duration};

use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::context::Context;
use rivven_cluster_state::published::Published;
use rivven_partition::{InSyncRule, PartitionMap, Usage};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::usage::{self, wire::Detail};

/// Time limit of a call. A node that misses it counts as unlimited, since a rebuild must not wait for it.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which the answers are used, and the least multiple of the time that they took.
const LIFETIME: Duration = Duration::from_secs(5);
const LIFETIME_FACTOR: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Reports {
    pub(super) usage: watch::Sender<Option<Arc<Usage>>>,
    pub(super) are_wanted: watch::Sender<bool>,
}

impl Reports {
    /// `None` if copies have to wait for them.
    pub(super) fn current(&self, map: &PartitionMap) -> Option<Arc<Usage>> {
        match map.effective().in_sync() {
            InSyncRule::LiveReplica => Some(Arc::default()),
            InSyncRule::Reported => self.usage.borrow().clone(),
        }
    }

    /// Never returns.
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
