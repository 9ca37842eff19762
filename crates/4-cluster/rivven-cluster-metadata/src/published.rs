//! [`Published`]: the last applied partition state and certificates, readable without a lock.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use arc_swap::ArcSwap;
use rivven_kv::{KvStore, KvUse};
use rivven_partition::{Node, PartitionState};
use rivven_transport::{LocalIdentity, identity::ApiSecretHash, join::TokenBook};
use rivven_types::internal::lock;
use tokio::sync::watch;

use crate::{
    api_tokens::{ApiTokenRegistry, MAX_API_TOKENS},
    certificates::CertificateRegistry,
    memory::{self, MemoryLimits},
    states::StateList,
};

/// Partition state with one writer, the state machine, and any number of wait-free readers.
#[derive(Debug)]
pub struct Published {
    state: ArcSwap<PartitionState>,
    generation: watch::Sender<u64>,
    certificates: watch::Sender<Arc<CertificateRegistry>>,
    /// Size of the key-value store.
    kv_use: Mutex<KvUse>,
    /// Like `kv_use`, with the leases that count against no quota.
    kv_stored: Mutex<KvUse>,
    api_tokens: watch::Sender<Arc<ApiTokenRegistry>>,
    join_tokens: watch::Sender<Arc<TokenBook>>,
    memory: watch::Sender<Arc<MemoryLimits>>,
    states: watch::Sender<Arc<StateList>>,
    /// Names of the tokens that were revoked or replaced while this process ran, the latest last.
    former_tokens: Mutex<VecDeque<(ApiSecretHash, String)>>,
}

impl Default for Published {
    fn default() -> Self {
        Self::new()
    }
}

impl Published {
    /// Creates the copy of an empty state.
    pub fn new() -> Self {
        Self {
            state: ArcSwap::default(),
            generation: watch::Sender::new(0),
            certificates: watch::Sender::default(),
            kv_use: Mutex::default(),
            kv_stored: Mutex::default(),
            api_tokens: watch::Sender::default(),
            join_tokens: watch::Sender::default(),
            memory: watch::Sender::default(),
            states: watch::Sender::default(),
            former_tokens: Mutex::default(),
        }
    }

    /// Publishes `state` if its generation has changed.
    pub fn publish(&self, state: &PartitionState) {
        let generation = state.generation();
        if self.state.load().generation() != generation {
            self.state.store(Arc::new(state.clone()));
            self.generation.send_replace(generation);
        }
    }

    /// Publishes `certificates` if they have changed.
    pub(crate) fn publish_certificates(&self, certificates: &Arc<CertificateRegistry>) {
        publish(&self.certificates, certificates);
    }

    pub(crate) fn publish_kv_use(&self, store: &KvStore) {
        *lock(&self.kv_use) = store.used();
        *lock(&self.kv_stored) = store.stored();
    }

    /// Resources that the keys use.
    pub fn kv_use(&self) -> KvUse {
        *lock(&self.kv_use)
    }

    /// Estimate of the memory for one copy of the state, in bytes.
    pub fn memory_needed(&self) -> u64 {
        let stored = *lock(&self.kv_stored);
        self.read(|state| memory::needed(&stored, state.map()))
    }

    pub(crate) fn publish_join_tokens(&self, tokens: &Arc<TokenBook>) {
        publish(&self.join_tokens, tokens);
    }

    /// Join tokens, also expired ones.
    pub fn join_tokens(&self) -> Arc<TokenBook> {
        Arc::clone(&self.join_tokens.borrow())
    }

    /// Receiver of every change of [`Self::join_tokens`].
    pub fn subscribe_join_tokens(&self) -> watch::Receiver<Arc<TokenBook>> {
        self.join_tokens.subscribe()
    }

    pub(crate) fn publish_memory(&self, limits: &Arc<MemoryLimits>) {
        publish(&self.memory, limits);
    }

    /// Memory limits of the voters.
    pub fn memory(&self) -> Arc<MemoryLimits> {
        Arc::clone(&self.memory.borrow())
    }

    pub(crate) fn publish_states(&self, states: &Arc<StateList>) {
        publish(&self.states, states);
    }

    /// States of `rivven-state`.
    pub fn states(&self) -> Arc<StateList> {
        Arc::clone(&self.states.borrow())
    }

    /// Receiver of every change of [`Self::states`].
    pub fn subscribe_states(&self) -> watch::Receiver<Arc<StateList>> {
        self.states.subscribe()
    }

    /// Known certificates and revocations.
    pub fn certificates(&self) -> Arc<CertificateRegistry> {
        Arc::clone(&self.certificates.borrow())
    }

    /// Receiver of every change of [`Self::certificates`].
    pub fn subscribe_certificates(&self) -> watch::Receiver<Arc<CertificateRegistry>> {
        self.certificates.subscribe()
    }

    /// Publishes `tokens` if they have changed.
    pub(crate) fn publish_api_tokens(&self, tokens: &Arc<ApiTokenRegistry>) {
        let known = self.api_tokens();
        if Arc::ptr_eq(&known, tokens) {
            return;
        }
        let mut former = lock(&self.former_tokens);
        former.extend(known.missing_in(tokens));
        let surplus = former.len().saturating_sub(MAX_API_TOKENS);
        former.drain(..surplus);
        drop(former);
        self.api_tokens.send_replace(Arc::clone(tokens));
    }

    /// Name that a token had before it was revoked, if this process has seen that.
    pub fn former_api_token(&self, hash: &ApiSecretHash) -> Option<String> {
        let former = lock(&self.former_tokens);
        let found = former.iter().find(|(known, _)| known == hash);
        found.map(|(_, name)| name.clone())
    }

    /// API tokens.
    pub fn api_tokens(&self) -> Arc<ApiTokenRegistry> {
        Arc::clone(&self.api_tokens.borrow())
    }

    /// Receiver of every change of [`Self::api_tokens`].
    pub fn subscribe_api_tokens(&self) -> watch::Receiver<Arc<ApiTokenRegistry>> {
        self.api_tokens.subscribe()
    }

    /// Calls `read` with the latest partition state, without a lock.
    pub fn read<T>(&self, read: impl FnOnce(&PartitionState) -> T) -> T {
        read(&self.state.load())
    }

    /// Reads the entry of the process `local`, if it is registered.
    pub fn own_node<T>(&self, local: &LocalIdentity, read: impl FnOnce(&Node) -> T) -> Option<T> {
        self.read(|state| {
            let node = state.map().node(local.node);
            let own = (local.instance, local.boot_epoch);
            node.filter(|node| (node.registration.instance, node.registration.boot_epoch) == own)
                .map(read)
        })
    }

    /// Subscribes to changes of the generation from now on.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }
}

fn publish<T>(published: &watch::Sender<Arc<T>>, latest: &Arc<T>) {
    published.send_if_modified(|known| {
        let changed = !Arc::ptr_eq(known, latest);
        if changed {
            *known = Arc::clone(latest);
        }
        changed
    });
}
