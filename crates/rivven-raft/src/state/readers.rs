//! Watches and listings of the key-value store in a node's state.

mod demand;
pub(crate) mod feed;
pub(crate) mod kept_stores;
mod range_index;
pub(crate) mod session;
pub(crate) mod size;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use rivven_kv::KvStore;
use rivven_transport_rpc::{
    TaskGroup,
    admission::{Admission, WatchMemory},
};
use tokio::time::{Instant, timeout};

use self::{feed::Feed, kept_stores::KeptStores, session::Sessions};
use crate::state::erased::ErasedMachine;

/// Interval at which sessions and listings expire.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Readers that must learn of each change of the store.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    /// Changes for all watches.
    pub(crate) feed: Arc<Feed>,
    /// Stores of long listings, and of the snapshots of watches.
    pub(crate) kept: Arc<KeptStores>,
    /// Watches of clients.
    pub(crate) sessions: Sessions,
    /// Finds the store of a state machine that offers none to clients. Set by its first local watch.
    pub(crate) local_store: OnceLock<fn(&dyn ErasedMachine) -> &KvStore>,
}

impl Readers {
    /// Counts what the node keeps for its readers against the memory budget of `admission`.
    pub(crate) fn charge_to(&self, admission: &Admission) {
        self.feed.charge_to(WatchMemory::of_node(admission, "queues"));
        self.kept
            .charge_to(WatchMemory::of_node(admission, "kept stores"));
    }

    /// Must be called after each change of `machine`, before it can be read.
    pub(crate) fn observe(&self, machine: &dyn ErasedMachine) {
        if let Some(store) = self.store(machine) {
            self.feed.observe(store);
            self.kept.observe(store);
        }
    }

    /// Keys of `machine`, if clients or local watches can read them.
    pub(crate) fn store<'a>(&self, machine: &'a dyn ErasedMachine) -> Option<&'a KvStore> {
        let local = || Some(self.local_store.get()?(machine));
        machine.queried_store().or_else(local)
    }

    /// Store that answers `query`, if it continues a listing whose revision `machine` has dropped.
    pub(crate) fn kept_store(&self, machine: &dyn ErasedMachine, query: &[u8]) -> Option<KvStore> {
        self.kept.source(machine.queried_store()?, query, Instant::now())
    }

    /// Frees what readers that have gone have left behind. Never returns.
    pub(crate) async fn expire(&self, group: &TaskGroup) {
        loop {
            let _ = timeout(EXPIRY_INTERVAL, self.kept.has_unused.notified()).await;
            self.sessions.expire(Instant::now());
            let stores = self.kept.expire(Instant::now());
            if !stores.is_empty() {
                // Fails only if the node ends.
                let _ = group.blocking(move || drop(stores)).await;
            }
        }
    }
}
