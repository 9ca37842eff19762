//! [`Level`]: tells whether the cluster has finalised feature level 8. If so, all members understand the log entries
//! and RPCs of that level.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rivven_cluster_runtime::bootstrap::HostParts;

use crate::error::{StateError, StateErrorKind};

/// Lowest level of the feature `rivven` at which a command can carry a timestamp, the name of its caller and an
/// idempotency key.
const LEVEL: u32 = 8;

pub(crate) struct Level {
    node: Arc<HostParts>,
    /// Set once the feature level is known to be finalised. A finalised level is never lowered, so the cluster need not
    /// be asked again.
    is_finalized: AtomicBool,
}

impl Level {
    pub(crate) fn new(node: &Arc<HostParts>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            is_finalized: AtomicBool::new(false),
        })
    }

    pub(crate) async fn is_finalized(&self) -> bool {
        if !self.is_finalized.load(Ordering::Relaxed) && self.node.raft.has_level(LEVEL).await {
            self.is_finalized.store(true, Ordering::Relaxed);
        }
        self.is_finalized.load(Ordering::Relaxed)
    }

    /// Returns an error unless the cluster has finalised feature level `LEVEL`. `name` is the state that the error
    /// names.
    pub(crate) async fn require(&self, name: &str) -> Result<(), StateError> {
        if !self.is_finalized().await {
            // Catch up with the cluster's log, because the operator may just have finalised the level through another
            // node.
            self.node.raft.catch_up().await;
        }
        if self.is_finalized().await {
            return Ok(());
        }
        let cause = format!(
            "commands with a context or a key, timers, effects and JSON need feature level {LEVEL}; once every node is \
             upgraded, run `rivven-node feature finalize rivven {LEVEL}`"
        );
        Err(StateError::new(StateErrorKind::UpgradePending, name, cause))
    }
}
