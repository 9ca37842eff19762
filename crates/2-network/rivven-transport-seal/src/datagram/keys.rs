//! Handle to the key ring that a node uses.

use std::{fmt, sync::Arc};

use arc_swap::{ArcSwapOption, Guard};
use tokio::sync::{Notify, SetOnce};

use super::{GossipKey, KeyRing};

/// Replaceable key ring for sealing and opening datagrams. Clones share the ring.
///
/// Without a ring, sealing and opening fail: a node without keys takes no part in gossip.
#[derive(Clone, Default)]
pub struct GossipKeys(Arc<Shared>);

#[derive(Default)]
struct Shared {
    ring: ArcSwapOption<KeyRing>,
    /// Notified when a datagram arrives that no key of the ring opens.
    missing: Notify,
    has_ring: SetOnce<()>,
}

impl fmt::Debug for GossipKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GossipKeys").field(&self.ring()).finish()
    }
}

impl GossipKeys {
    /// Handle without a ring.
    #[must_use]
    pub fn empty() -> Self {
        Self::default()
    }

    /// Handle to a ring with one key of epoch 0 that is never rotated. For nodes without connections over
    /// which keys could be distributed.
    #[must_use]
    pub fn fixed(key: GossipKey) -> Self {
        let keys = Self::empty();
        keys.set(Arc::new(KeyRing::bootstrap(key)));
        keys
    }

    /// Replaces the ring for all datagrams sealed or opened after this call.
    pub fn set(&self, ring: Arc<KeyRing>) {
        self.0.ring.store(Some(ring));
        // Fails for each ring but the first.
        let _ = self.0.has_ring.set(());
    }

    /// Waits until there is a ring. Cancel safe.
    #[doc(hidden)]
    pub async fn present(&self) {
        self.0.has_ring.wait().await;
    }

    /// Ring in use.
    #[must_use]
    pub fn ring(&self) -> Option<Arc<KeyRing>> {
        self.0.ring.load_full()
    }

    /// Reports a datagram whose key is not in the ring, or that no key opens.
    ///
    /// Cheap. Forged datagrams cause reports too, so the receiver must limit how often it fetches keys.
    pub fn report_missing(&self) {
        self.0.missing.notify_one();
    }

    /// Waits for [`Self::report_missing`]; a report made before the call counts. Cancel safe.
    pub async fn missing(&self) {
        self.0.missing.notified().await;
    }

    pub(super) fn load(&self) -> Guard<Option<Arc<KeyRing>>> {
        self.0.ring.load()
    }
}

impl From<&Self> for GossipKeys {
    fn from(keys: &Self) -> Self {
        keys.clone()
    }
}

impl From<&GossipKey> for GossipKeys {
    fn from(key: &GossipKey) -> Self {
        Self::fixed(key.clone())
    }
}

impl From<GossipKey> for GossipKeys {
    fn from(key: GossipKey) -> Self {
        Self::fixed(key)
    }
}
