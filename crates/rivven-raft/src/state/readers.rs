//! Watches and listings of the key-value store in a node's state.

pub(crate) mod feed;
mod listings;
mod range_index;
pub(crate) mod session;
mod size;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use rivven_kv::KvStore;
use rivven_transport_rpc::TaskGroup;
use tokio::time::{Instant, sleep};

use self::{feed::Feed, listings::Listings, session::Sessions};
use crate::state::erased::ErasedMachine;

/// Interval at which sessions and listings expire.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Readers that must learn of each change of the store.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    /// Changes for all watches.
    pub(crate) feed: Arc<Feed>,
    /// Stores of long listings.
    pub(crate) listings: Listings,
    /// Watches of clients.
    pub(crate) sessions: Sessions,
    /// Finds the store of a state machine that offers none to clients. Set by its first local watch.
    pub(crate) local_store: OnceLock<fn(&dyn ErasedMachine) -> &KvStore>,
}

impl Readers {
    /// Must be called after each change of `machine`, before it can be read.
    pub(crate) fn observe(&self, machine: &dyn ErasedMachine) {
        if let Some(store) = self.store(machine) {
            self.feed.observe(store);
            self.listings.observe(store);
        }
    }

    /// Keys of `machine`, if clients or local watches can read them.
    pub(crate) fn store<'a>(&self, machine: &'a dyn ErasedMachine) -> Option<&'a KvStore> {
        let local = || Some(self.local_store.get()?(machine));
        machine.queried_store().or_else(local)
    }

    /// Store that answers `query`, if it continues a listing whose revision `machine` has dropped.
    pub(crate) fn kept_store(&self, machine: &dyn ErasedMachine, query: &[u8]) -> Option<KvStore> {
        self.listings
            .source(machine.queried_store()?, query, Instant::now())
    }

    /// Frees what readers that have gone have left behind. Never returns.
    pub(crate) async fn expire(&self, group: &TaskGroup) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            self.sessions.expire(Instant::now());
            let stores = self.listings.expire(Instant::now());
            if !stores.is_empty() {
                // Fails only if the node ends.
                let _ = group.blocking(move || drop(stores)).await;
            }
        }
    }
}
