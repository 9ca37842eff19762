//! The store: its state, without the functions that read and change it.

pub(super) mod defragment;

use std::sync::Arc;

use crate::{
    history::History,
    lease::Leases,
    owner::{Owners, Slot},
    shared_map::{SharedMap, heap::blocks},
};

/// Sorted map from text keys to byte values. Every change creates a new revision.
///
/// The store keeps the last [`MAX_HISTORY_EVENTS`](crate::MAX_HISTORY_EVENTS) changes, up to
/// [`MAX_HISTORY_BYTES`](crate::MAX_HISTORY_BYTES), for reads of old revisions and for watches. Keys can be attached to
/// leases, which expire in log time unless renewed.
///
/// `RaftNode` of `rivven-raft` replicates the store; without one it works as an ordinary map. A clone
/// takes constant time and shares all data (copy on write). The first change after a clone also copies the
/// list of history chunks, at most [`MAX_HISTORY_EVENTS`](crate::MAX_HISTORY_EVENTS) / 128 pointers.
///
/// ```
/// use rivven_kv::{KvCommand, KvStore};
///
/// let mut store = KvStore::new();
/// for value in ["old", "new"] {
///     store.execute(KvCommand::put("k", value));
/// }
/// let value = |revision| Some(&store.get_at("k", revision).ok()??.value[..]);
/// assert_eq!((value(1), value(2)), (Some(&b"old"[..]), Some(&b"new"[..])));
/// ```
#[derive(Clone, Debug, Default)]
pub struct KvStore {
    pub(super) map: SharedMap<Arc<str>, Slot>,
    pub(super) revision: u64,
    pub(super) history: History,
    pub(super) leases: Leases,
    pub(super) owners: Owners,
    pub(super) spares_own_keys: bool,
    pub(super) separates_key_leases: bool,
}

blocks!(KvStore, history, map, leases);

impl KvStore {
    /// Creates an empty store at revision 0.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether the following commands delete only the [deletable parts](crate::KeyRange::deletable_parts) of a
    /// range. Default: `false`. No snapshot has this choice, so make it before each command.
    pub const fn spare_own_keys(&mut self, spares: bool) {
        self.spares_own_keys = spares;
    }

    /// Sets whether the leases of keys with a [time to live](crate::Lifetime::Ttl) are treated apart from granted ones.
    /// Default: `false`. No snapshot has this choice, so make it before each command and each [`Self::expire`].
    /// Returns the previous choice.
    ///
    /// | Rule | `false` | `true` |
    /// |---|---|---|
    /// | they count against [`MAX_LEASES`](crate::MAX_LEASES) and quotas of leases | yes | no |
    /// | a put may name the lease that its key has | if it was granted, and is not full | always |
    /// | expiry | in the order of the deadlines | after granted leases and keys below `rivven/` |
    pub const fn separate_key_leases(&mut self, separates: bool) -> bool {
        std::mem::replace(&mut self.separates_key_leases, separates)
    }
}

impl AsRef<Self> for KvStore {
    fn as_ref(&self) -> &Self {
        self
    }
}
