//! Owners of keys and leases: what each client stores.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    KvEntry,
    shared_map::{SharedMap, heap::blocks},
};

/// Bytes counted per key in addition to key and value: about the memory that a node needs for it.
pub(crate) const KEY_OVERHEAD_BYTES: u64 = 160;

/// Maximum number of owners that are counted separately. Further ones share the use and the quota of [`OTHERS`].
pub(crate) const MAX_OWNERS: usize = 10_000;

/// Name under which owners beyond [`MAX_OWNERS`] are counted.
const OTHERS: &str = "others";

/// Number of an owner. 0 is nobody: members of the cluster, and state from before owners were recorded.
pub(crate) type OwnerId = u32;

/// Part of the store that belongs to one client, or to all together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvUse {
    /// Number of keys.
    pub keys: u64,
    /// Bytes of keys and values, plus 160 per key.
    pub bytes: u64,
    /// Number of leases, without [separate](crate::KvStore::separate_key_leases) ones of keys with a time to live.
    pub leases: u64,
}

/// Everything that belongs to one owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) granted_leases: u64,
    pub(crate) key_leases: u64,
}

impl Account {
    /// Use that counts against quotas.
    pub(crate) const fn counted(&self, separates_key_leases: bool) -> KvUse {
        KvUse {
            keys: self.keys,
            bytes: self.bytes,
            leases: match separates_key_leases {
                true => self.granted_leases,
                false => self.granted_leases + self.key_leases,
            },
        }
    }

    const fn leases(&mut self, of_key: bool) -> &mut u64 {
        match of_key {
            true => &mut self.key_leases,
            false => &mut self.granted_leases,
        }
    }
}

/// Current entry of a key, and its owner.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) entry: Arc<KvEntry>,
    pub(crate) owner: OwnerId,
}

blocks!(Slot, entry);

/// Bytes that a key counts for.
pub(crate) const fn key_bytes(key: &str, value: &[u8]) -> u64 {
    (key.len() as u64)
        .saturating_add(value.len() as u64)
        .saturating_add(KEY_OVERHEAD_BYTES)
}

/// Use of the store by owner. Owners without any are removed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owners {
    ids: SharedMap<Arc<str>, OwnerId>,
    uses: SharedMap<OwnerId, (Arc<str>, Account)>,
    /// Bytes of all keys, including those of nobody.
    pub(crate) bytes: u64,
    /// Owner of what the current command adds.
    current: OwnerId,
}

impl Owners {
    pub(crate) const fn len(&self) -> usize {
        self.uses.len()
    }

    /// Owners in the order of their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (OwnerId, &Arc<str>, Account)> {
        self.uses.iter().map(|(id, (name, used))| (*id, name, *used))
    }

    /// Whether what `name` adds belongs to the owner `id`.
    pub(crate) fn is_counted_as(&self, name: &str, id: OwnerId) -> bool {
        self.id_of(name) == Some(id)
    }

    fn id_of(&self, name: &str) -> Option<OwnerId> {
        let known = self.ids.get(name).or_else(|| {
            let shares = self.len() >= MAX_OWNERS;
            shares.then(|| self.ids.get(OTHERS)).flatten()
        });
        known.copied()
    }

    pub(crate) fn get(&self, name: &str) -> Account {
        let used = self.id_of(name).and_then(|id| self.uses.get(&id));
        used.map_or_else(Account::default, |(_, used)| *used)
    }

    /// Lets everything that is added until [`Self::leave`] belong to `name`.
    pub(crate) fn enter(&mut self, name: &str) {
        let name = match self.ids.get(name) {
            None if self.len() >= MAX_OWNERS => OTHERS,
            _ => name,
        };
        self.current = self.ids.get(name).copied().unwrap_or_else(|| {
            let id = self.free_id();
            let name: Arc<str> = name.into();
            self.ids.insert(Arc::clone(&name), id);
            self.uses.insert(id, (name, Account::default()));
            id
        });
    }

    pub(crate) fn leave(&mut self) {
        let id = std::mem::take(&mut self.current);
        self.change(id, |_| {});
    }

    /// The number after the highest one, or the lowest free one if there is none.
    fn free_id(&self) -> OwnerId {
        let highest = self.uses.last().map_or(0, |(id, _)| *id);
        highest.checked_add(1).unwrap_or_else(|| {
            let used = self.uses.iter().map(|(id, _)| *id);
            let gap = (1..).zip(used).find(|(free, used)| free != used);
            gap.map_or(OwnerId::MAX, |(free, _)| free)
        })
    }

    /// Counts a key with its new size, and gives back its earlier owner and size. Returns the new owner.
    pub(crate) fn put(&mut self, bytes: u64, previous: Option<(OwnerId, u64)>) -> OwnerId {
        let owner = self.current;
        self.bytes = self.bytes.saturating_add(bytes);
        // Added first, so that an owner that replaces its only key stays known.
        self.change(owner, |used| {
            used.keys += 1;
            used.bytes = used.bytes.saturating_add(bytes);
        });
        if let Some((owner, bytes)) = previous {
            self.removed(owner, bytes);
        }
        owner
    }

    /// Gives back a key that was deleted or replaced.
    pub(crate) fn removed(&mut self, owner: OwnerId, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.change(owner, |used| {
            used.keys = used.keys.saturating_sub(1);
            used.bytes = used.bytes.saturating_sub(bytes);
        });
    }

    /// Counts a new lease, and returns its owner.
    pub(crate) fn granted(&mut self, of_key: bool) -> OwnerId {
        self.change(self.current, |used| *used.leases(of_key) += 1);
        self.current
    }

    /// Gives back a lease that has ended.
    pub(crate) fn ended(&mut self, owner: OwnerId, of_key: bool) {
        self.change(owner, |used| {
            let leases = used.leases(of_key);
            *leases = leases.saturating_sub(1);
        });
    }

    /// Changes a use, and removes the owner if nothing is left, unless its command is being executed.
    fn change(&mut self, id: OwnerId, change: impl FnOnce(&mut Account)) {
        if id == 0 {
            return;
        }
        let Some((_, used)) = self.uses.get_mut(&id) else {
            return;
        };
        change(used);
        if *used == Account::default()
            && id != self.current
            && let Some((name, _)) = self.uses.remove(&id)
        {
            self.ids.remove(&*name);
        }
    }

    /// Adds an owner from a snapshot. `None` if the numbers do not ascend, or a name appears twice.
    pub(crate) fn restore(&mut self, id: OwnerId, name: &str) -> Option<()> {
        let ascends = self.uses.last().map_or(0, |(last, _)| *last) < id;
        let name: Arc<str> = name.into();
        let new = ascends && self.ids.insert(Arc::clone(&name), id).is_none();
        self.uses.insert(id, (name, Account::default()));
        new.then_some(())
    }

    /// Lets the next key or lease from a snapshot belong to this owner. `None` if it does not exist.
    pub(crate) fn restore_for(&mut self, id: OwnerId) -> Option<()> {
        self.current = id;
        (id == 0 || self.uses.get(&id).is_some()).then_some(())
    }

    /// Completes the restoration. `None` if nothing belongs to an owner.
    pub(crate) fn restored(&mut self) -> Option<()> {
        self.current = 0;
        let unused = self.uses.iter().any(|(_, (_, used))| *used == Account::default());
        (!unused).then_some(())
    }
}
