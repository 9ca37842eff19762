//! Leases: keys attached to a lease are removed when it expires.

use std::sync::Arc;

use rivven_types::codes;

use crate::{
    LeaseId, Refusal,
    expiry::{Deadline, Expiry},
    owner::OwnerId,
    shared_map::{SharedMap, heap::blocks},
};

/// Shortest time to live in milliseconds: two ticks of log time, which leaves time for a renewal.
pub const MIN_LEASE_TTL_MS: u64 = 1_000;

/// Longest time to live in milliseconds: 30 days.
pub const MAX_LEASE_TTL_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// Maximum number of leases at the same time. Further grants are refused.
pub const MAX_LEASES: usize = 100_000;

/// Maximum number of keys per lease. Further keys are refused, because all keys of a lease are removed in one log
/// entry.
pub const MAX_LEASE_KEYS: usize = 10_000;

/// All leases of a store.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    expiry: Expiry,
    leases: SharedMap<u64, Lease>,
    /// Attached keys, sorted by lease, then by key.
    attached: SharedMap<(u64, Arc<str>), ()>,
    /// Number of leases ever granted, and the id of the newest one.
    granted: u64,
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
blocks!(Leases, expiry, leases, attached);

impl Leases {
    pub(super) const fn len(&self) -> usize {
        self.expiry.len()
    }

    pub(super) const fn granted(&self) -> u64 {
        self.granted
    }

    /// Skips the next `ids` lease ids.
    pub(super) fn skip_to(&mut self, next: impl Fn(u64) -> u64) {
        self.granted = next(self.granted).max(self.granted);
    }

    pub(super) fn get(&self, id: LeaseId) -> Option<(Lease, Deadline)> {
        Some((*self.leases.get(&id.0)?, self.expiry.get(id.0)?))
    }

    /// Iterates over all leases, sorted by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (LeaseId, Lease, Deadline)> {
        let with = |(id, deadline)| Some((LeaseId(id), *self.leases.get(&id)?, deadline));
        self.expiry.iter().filter_map(with)
    }

    /// Iterates over the keys of a lease in order.
    pub(super) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Arc<str>> {
        self.attached
            .iter_from(move |(lease, _)| *lease < id.0)
            .take_while(move |((lease, _), ())| *lease == id.0)
            .map(|((_, key), ())| key)
    }

    pub(super) fn grant(&mut self, ttl_ms: u64, of_key: bool, owner: OwnerId) -> LeaseId {
        self.granted += 1;
        let keys = 0;
        let lease = Lease { keys, of_key, owner };
        self.leases.insert(self.granted, lease);
        self.expiry.renew(self.granted, ttl_ms);
        LeaseId(self.granted)
    }

    /// Restores a lease from a snapshot. Its keys are attached later. Returns `None` if the ids are not
    /// ascending.
    pub(super) fn restore(&mut self, id: LeaseId, lease: Lease, deadline: Deadline) -> Option<()> {
        let newer = id.0 > self.granted;
        let new = newer && self.leases.insert(id.0, lease).is_none();
        self.expiry.insert(id.0, deadline);
        self.granted = id.0;
        new.then_some(())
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
        let ttl_ms = self.expiry.get(id.0)?.ttl_ms;
        self.expiry.renew(id.0, ttl_ms);
        Some(ttl_ms)
    }

    /// Removes and returns a lease. The caller removes its keys, and gives it back to its owner.
    pub(super) fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        self.expiry.remove(id.0);
        self.leases.remove(&id.0)
    }

    /// Removes and returns an expired lease, like [`Self::remove`].
    pub(super) fn pop(&mut self, now_ms: u64) -> Option<(LeaseId, Lease)> {
        let id = self.expiry.pop(now_ms)?;
        Some((LeaseId(id), self.leases.remove(&id)?))
    }

    /// Starts the time to live of leases that were granted or renewed since the last tick.
    pub(super) fn begin(&mut self, now_ms: u64) {
        self.expiry.begin(now_ms);
    }

    pub(super) fn attach(&mut self, id: LeaseId, key: &Arc<str>) -> Option<()> {
        let mut lease = *self.leases.get(&id.0)?;
        if self.attached.insert((id.0, Arc::clone(key)), ()).is_none() {
            lease.keys += 1;
            self.leases.insert(id.0, lease);
        }
        Some(())
    }

    /// Detaches a key. Returns the lease if it has ended with this key.
    pub(super) fn detach(&mut self, id: LeaseId, key: &Arc<str>) -> Option<Lease> {
        self.attached.remove(&(id.0, Arc::clone(key)))?;
        // An ended lease is removed before its keys are detached.
        let mut lease = *self.leases.get(&id.0)?;
        lease.keys -= 1;
        if lease.of_key && lease.keys == 0 {
            return self.remove(id);
        }
        self.leases.insert(id.0, lease);
        None
    }
}

pub(super) fn not_found(id: LeaseId) -> Refusal {
    let message = format!("there is no lease {id}; it has ended or was revoked: grant a new one");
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
