//! Leases: keys attached to a lease are removed when it expires.
//!
//! A lease is *granted*, or it is the *key lease* that a put with a time to live creates for a single key.

use std::sync::Arc;

use rivven_types::codes;

use crate::{
    LeaseId, Refusal,
    expiry::{Deadline, Expiry},
    owner::OwnerId,
    range::OWN_KEYS,
    shared_map::{SharedMap, heap::blocks},
};

/// Shortest time to live in milliseconds: two ticks of log time, which leaves time for a renewal.
pub const MIN_LEASE_TTL_MS: u64 = 1_000;

/// Longest time to live in milliseconds: 30 days.
pub const MAX_LEASE_TTL_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// Maximum number of leases at the same time. Further grants are refused. The leases of keys with a time to live count
/// unless they are [separate](crate::KvStore::separate_key_leases).
pub const MAX_LEASES: usize = 100_000;

/// Maximum number of keys per lease. Further keys are refused, because all keys of a lease are removed in one log
/// entry.
pub const MAX_LEASE_KEYS: usize = 10_000;

/// All leases of a store.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    /// Deadlines that locks depend on: those of granted leases, and of the cluster's own keys.
    urgent: Expiry,
    /// Deadlines of all other key leases, of which millions may be due at once.
    ordinary: Expiry,
    leases: SharedMap<u64, Lease>,
    /// Attached keys, sorted by lease, then by key.
    attached: SharedMap<(u64, Arc<str>), ()>,
    /// Number of leases ever granted, and the id of the newest one.
    granted: u64,
    /// Number of key leases.
    of_keys: usize,
    /// Log time of the last tick. No snapshot has it, so no command may depend on it.
    last_tick_ms: Option<u64>,
}

/// Properties of a lease except its deadline.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lease {
    pub(super) keys: usize,
    /// Whether the lease was created for a single key and ends with it.
    pub(super) of_key: bool,
    pub(super) owner: OwnerId,
}

blocks!(Lease);
blocks!(Leases, urgent, ordinary, leases, attached);

impl Leases {
    pub(super) const fn len(&self) -> usize {
        self.leases.len()
    }

    /// Number of key leases.
    pub(super) const fn of_keys(&self) -> usize {
        self.of_keys
    }

    /// Number of ordinary key leases that were created or renewed since the last tick.
    pub(super) const fn fresh_of_keys(&self) -> usize {
        self.ordinary.fresh()
    }

    pub(super) const fn granted(&self) -> u64 {
        self.granted
    }

    /// Skips the next `ids` lease ids.
    pub(super) fn skip_to(&mut self, next: impl Fn(u64) -> u64) {
        self.granted = next(self.granted).max(self.granted);
    }

    pub(super) fn get(&self, id: LeaseId) -> Option<(Lease, Deadline)> {
        Some((*self.leases.get(&id.0)?, self.deadline(id.0)?))
    }

    fn deadline(&self, id: u64) -> Option<Deadline> {
        self.urgent.get(id).or_else(|| self.ordinary.get(id))
    }

    /// Iterates over all leases, sorted by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (LeaseId, Lease, Deadline)> {
        let leases = self.leases.iter();
        leases.filter_map(|(id, lease)| Some((LeaseId(*id), *lease, self.deadline(*id)?)))
    }

    /// Iterates over the leases with a higher id than `after`, sorted by id.
    pub(super) fn after(&self, after: LeaseId) -> impl Iterator<Item = (LeaseId, Lease)> {
        let leases = self.leases.iter_from(move |id| *id <= after.0);
        leases.map(|(id, lease)| (LeaseId(*id), *lease))
    }

    /// Milliseconds until `deadline`; `None` if no tick has told the time yet.
    pub(super) fn remaining_ms(&self, deadline: Deadline) -> Option<u64> {
        match deadline.at_ms {
            Some(at_ms) => Some(at_ms.saturating_sub(self.last_tick_ms?)),
            None => Some(deadline.ttl_ms),
        }
    }

    /// Iterates over the keys of a lease in order.
    pub(super) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Arc<str>> {
        self.keys_after(id, None)
    }

    /// Like [`Self::keys`], for the keys that follow `after`.
    pub(super) fn keys_after<'a>(
        &'a self,
        id: LeaseId,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        self.attached
            .iter_from(move |(lease, key)| (*lease, Some(&**key)) <= (id.0, after))
            .take_while(move |((lease, _), ())| *lease == id.0)
            .map(|((_, key), ())| key)
    }

    pub(super) fn grant(&mut self, ttl_ms: u64, of_key: bool, owner: OwnerId) -> LeaseId {
        self.granted += 1;
        let keys = 0;
        let lease = Lease { keys, of_key, owner };
        self.insert(self.granted, lease, Deadline { ttl_ms, at_ms: None });
        LeaseId(self.granted)
    }

    /// Adds a lease. A key lease is ordinary until [`Self::attach`] learns its key.
    fn insert(&mut self, id: u64, lease: Lease, deadline: Deadline) {
        self.leases.insert(id, lease);
        self.of_keys += usize::from(lease.of_key);
        match lease.of_key {
            true => self.ordinary.insert(id, deadline),
            false => self.urgent.insert(id, deadline),
        }
    }

    /// Restores a lease from a snapshot. Its keys are attached later. Returns `None` if the ids are not
    /// ascending.
    pub(super) fn restore(&mut self, id: LeaseId, lease: Lease, deadline: Deadline) -> Option<()> {
        if id.0 <= self.granted {
            return None;
        }
        self.insert(id.0, lease, deadline);
        self.granted = id.0;
        Some(())
    }

    /// Completes the restoration with the number of granted leases. Returns `None` if it is smaller than the
    /// last id.
    pub(super) fn set_granted(&mut self, granted: u64) -> Option<()> {
        let possible = granted >= self.granted;
        self.granted = granted;
        possible.then_some(())
    }

    /// Restarts the time to live of a lease and returns it in milliseconds.
    pub(super) fn renew(&mut self, id: LeaseId) -> Option<u64> {
        let expiry = match self.urgent.get(id.0) {
            Some(_) => &mut self.urgent,
            None => &mut self.ordinary,
        };
        let ttl_ms = expiry.get(id.0)?.ttl_ms;
        expiry.renew(id.0, ttl_ms);
        Some(ttl_ms)
    }

    /// Removes and returns a lease. The caller removes its keys, and gives it back to its owner.
    pub(super) fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.leases.remove(&id.0)?;
        self.urgent.remove(id.0);
        self.ordinary.remove(id.0);
        self.of_keys -= usize::from(lease.of_key);
        Some(lease)
    }

    /// Next lease that has expired by `now_ms`: the earliest one, or the earliest urgent one if `urgent_first`.
    pub(super) fn next_expired(&self, now_ms: u64, urgent_first: bool) -> Option<LeaseId> {
        let (_, id) = match (self.urgent.peek(now_ms), self.ordinary.peek(now_ms)) {
            (Some(urgent), Some(ordinary)) if !urgent_first => urgent.min(ordinary),
            (urgent, ordinary) => urgent.or(ordinary)?,
        };
        Some(LeaseId(id))
    }

    /// Starts the time to live of leases that were granted or renewed since the last tick.
    pub(super) fn begin(&mut self, now_ms: u64) {
        self.last_tick_ms = Some(now_ms);
        self.urgent.begin(now_ms);
        self.ordinary.begin(now_ms);
    }

    pub(super) fn attach(&mut self, id: LeaseId, key: &Arc<str>) -> Option<()> {
        let lease = self.leases.get_mut(&id.0)?;
        if self.attached.insert((id.0, Arc::clone(key)), ()).is_none() {
            lease.keys += 1;
        }
        if key.starts_with(OWN_KEYS)
            && let Some(deadline) = self.ordinary.get(id.0)
        {
            self.ordinary.remove(id.0);
            self.urgent.insert(id.0, deadline);
        }
        Some(())
    }

    /// Detaches a key. Returns whether that has left a key lease [unused](Self::is_unused).
    pub(super) fn detach(&mut self, id: LeaseId, key: &Arc<str>) -> bool {
        // An ended lease is removed before its keys are detached.
        if self.attached.remove(&(id.0, Arc::clone(key))).is_some()
            && let Some(lease) = self.leases.get_mut(&id.0)
        {
            lease.keys -= 1;
            return lease.is_unused();
        }
        false
    }

    /// Whether `id` is a key lease without its key.
    pub(super) fn is_unused(&self, id: LeaseId) -> bool {
        self.leases.get(&id.0).is_some_and(Lease::is_unused)
    }
}

impl Lease {
    const fn is_unused(&self) -> bool {
        self.of_key && self.keys == 0
    }
}

pub(super) fn not_found(id: LeaseId) -> Refusal {
    let message = format!("there is no lease {id}; it has ended or was revoked: grant a new one");
    Refusal::new(codes::LEASE_NOT_FOUND, message)
}

pub(super) fn not_shared(id: LeaseId) -> Refusal {
    let message =
        format!("lease {id} is the time to live of another key; grant a lease, which keys can share");
    Refusal::new(codes::LEASE_NOT_SHARED, message)
}

/// Refusal of a key lease while those are not separate. Its code is in the digest, so it is that of release 0.1.5.
pub(super) fn not_granted(id: LeaseId) -> Refusal {
    let message = format!(
        "lease {id} exists, but is the time to live of a single key; grant a lease, which keys can share, or finalise \
         feature level 10, at which that key can keep its expiry"
    );
    Refusal::new(codes::LEASE_NOT_FOUND, message)
}

pub(super) fn too_many() -> Refusal {
    let message =
        format!("there are {MAX_LEASES} leases, a fixed limit; share leases between keys, or revoke some");
    Refusal::new(codes::TOO_MANY_LEASES, message)
}

pub(super) fn full(id: LeaseId) -> Refusal {
    let message = format!("lease {id} has {MAX_LEASE_KEYS} keys, a fixed limit; grant another one");
    Refusal::new(codes::LEASE_FULL, message)
}
