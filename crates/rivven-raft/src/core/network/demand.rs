//! [`Demand`]: signs that a follower must not wait for what the leader [holds back](super::hold).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak, atomic::AtomicBool},
};

use rivven_types::{NodeId, internal::lock};
use tokio::sync::Notify;

/// Demand of one follower.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// Whether the latest answer to an append has said that somebody on the follower waits for commits.
    pub(super) awaits_commits: AtomicBool,
    /// Notified when the follower needs the entries that are held for it.
    pub(super) release: Notify,
}

/// Demands of the followers to which a core replicates.
#[derive(Debug, Default)]
pub(crate) struct Demands(Mutex<BTreeMap<NodeId, Weak<Demand>>>);

impl Demands {
    /// Sends the entries that are held for `follower` at once.
    pub(crate) fn release(&self, follower: NodeId) {
        let demand = lock(&self.0).get(&follower).and_then(Weak::upgrade);
        if let Some(demand) = demand {
            demand.release.notify_one();
        }
    }

    /// Creates the demand of a new replication stream to `follower`.
    pub(super) fn register(&self, follower: NodeId) -> Arc<Demand> {
        let demand = Arc::default();
        let mut demands = lock(&self.0);
        demands.retain(|_, demand| demand.strong_count() > 0);
        demands.insert(follower, Arc::downgrade(&demand));
        demand
    }
}
