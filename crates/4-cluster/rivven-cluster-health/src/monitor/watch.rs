//! [`ClusterWatch`]: watches a node's status.

use std::{
    fmt,
    future::pending,
    sync::{Arc, Weak},
    time::Duration,
};

use rivven_cluster_runtime::{ClusterStatus, Phase, status::Stage};
use rivven_raft::{RaftNode, monitoring::RaftWatch};
use tokio::{sync::watch, time::sleep};

use crate::monitor::Monitor;

/// Polling interval for changes without a notification: problems and the founding.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Watch on `Cluster::status`: delivers the current status, then each change.
///
/// Nothing is buffered: a slow reader gets the latest status and misses intermediate ones. The watch holds no lock and
/// does not keep the node alive.
pub struct ClusterWatch {
    monitor: Weak<Monitor>,
    stage: watch::Receiver<Stage>,
    raft: Option<RaftWatch>,
    last: Option<ClusterStatus>,
}

impl fmt::Debug for ClusterWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterWatch").field(&self.last).finish()
    }
}

impl Monitor {
    /// Watch of the status of this node.
    pub fn cluster_watch(self: &Arc<Self>) -> ClusterWatch {
        ClusterWatch {
            monitor: Arc::downgrade(self),
            stage: self.context.subscribe_stage(),
            raft: None,
            last: None,
        }
    }
}

impl ClusterWatch {
    /// Returns the current status at the first call, then waits for one that differs from the last. Returns `None`
    /// after the status of the stopped node.
    ///
    /// Cancel safety: a dropped future loses no status.
    pub async fn next(&mut self) -> Option<ClusterStatus> {
        loop {
            let monitor = self.monitor.upgrade()?;
            let status = monitor.status();
            if self.last.as_ref() != Some(&status) {
                self.last = Some(status.clone());
                return Some(status);
            }
            if status.phase == Phase::Stopped {
                return None;
            }
            if self.raft.is_none() {
                self.raft = monitor.raft.get().map(RaftNode::watch);
            }
            drop(monitor);
            let raft = &mut self.raft;
            let raft_changed = async {
                match raft {
                    Some(raft) => drop(raft.changed().await),
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                // Fails once the node is dropped, which the next iteration detects.
                _ = self.stage.changed() => {}
                () = raft_changed => {}
                () = sleep(LOOK_INTERVAL) => {}
            }
        }
    }
}
