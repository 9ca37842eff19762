//! Execution of commands, and expiry of leases.

pub(crate) mod check;
mod compare;
pub(super) mod write;

use bytes::Bytes;

use self::write::{MAX_DELETED_KEYS, Writer};
use crate::{
    KeyRange, KvCommand, KvOp, KvReadError, KvResponse, KvStore, KvTxn, LeaseId, Lifetime, Refusal,
    lease::{self, Lease, MAX_LEASES},
};

/// Maximum number of keys that expire in one revision while keys with a time to live are written fast. Half of the
/// history, so that watches can follow.
const MAX_EXPIRED_KEYS: usize = 50_000;

impl KvStore {
    /// Executes one command. Deterministic: the same commands lead to the same state.
    ///
    /// Static limits are not checked, so that releases with different limits execute the same log alike. Call
    /// [`KvCommand::check`] before a command is written to the log.
    pub fn execute(&mut self, command: KvCommand) -> KvResponse {
        match command {
            KvCommand::Put { key, value, lifetime } => self.put(&key, value, lifetime),
            KvCommand::Delete { key } => self.delete(&key),
            KvCommand::Cas {
                key,
                expected,
                value,
                lifetime,
            } => {
                let current = self.get(&key).map(|entry| entry.mod_revision);
                match value {
                    _ if current != expected => KvResponse::Conflict { current },
                    Some(value) => self.put(&key, value, lifetime),
                    None => self.delete(&key),
                }
            }
            KvCommand::DeleteRange { range } => self.delete_range(&range),
            KvCommand::Txn(txn) => self.txn(txn),
            KvCommand::GrantLease { ttl_ms } => self.grant(ttl_ms),
            KvCommand::RenewLease { lease } => self.renew(lease),
            KvCommand::RevokeLease { lease } => self.revoke(lease),
            KvCommand::Compact { revision } => self.compact(revision),
        }
    }

    /// Removes the keys of leases that have expired at this log time, all in one revision.
    ///
    /// Deletes about [`MAX_DELETED_KEYS`] keys per call; later calls delete the others.
    /// With [separate](Self::separate_key_leases) key leases it deletes as many as have got a time to live since the
    /// last call, if that is more, and at most 50,000. So expiry keeps up with the writes.
    pub fn expire(&mut self, log_time_ms: u64) {
        let limit = match self.separates_key_leases {
            true => self
                .leases
                .fresh_of_keys()
                .clamp(MAX_DELETED_KEYS, MAX_EXPIRED_KEYS),
            false => MAX_DELETED_KEYS,
        };
        let mut writer = Writer::new(self);
        writer.expire(log_time_ms, limit);
        writer.finish();
        self.leases.begin(log_time_ms);
    }

    /// Skips this many revisions and lease ids, which a lost part of the log may have assigned. Earlier revisions
    /// can no longer be read or watched from.
    pub fn skip(&mut self, count: u64) {
        self.skip_to(|last| last.saturating_add(count));
    }

    /// Like [`Self::skip`]: revisions and lease ids each continue at `next` of their last value, but never go back.
    pub fn skip_to(&mut self, next: impl Fn(u64) -> u64) {
        self.revision = next(self.revision).max(self.revision);
        self.history.compact(self.revision);
        self.leases.skip_to(next);
    }

    fn put(&mut self, key: &str, value: Bytes, lifetime: Lifetime) -> KvResponse {
        if let Err(refusal) = write::check_lifetimes(self, [(key, lifetime)]) {
            return KvResponse::Refused(refusal);
        }
        let mut writer = Writer::new(self);
        let (previous, lease) = writer.put(key, value, lifetime);
        let revision = writer.finish();
        KvResponse::Written {
            revision,
            previous,
            lease,
        }
    }

    fn delete(&mut self, key: &str) -> KvResponse {
        let mut writer = Writer::new(self);
        let previous = writer.delete(key);
        let revision = writer.finish();
        KvResponse::Deleted { revision, previous }
    }

    fn delete_range(&mut self, range: &KeyRange) -> KvResponse {
        let mut writer = Writer::new(self);
        let (deleted, more) = writer.delete_range(range);
        let revision = writer.finish();
        KvResponse::DeletedRange {
            revision,
            deleted,
            more,
        }
    }

    fn txn(&mut self, txn: KvTxn) -> KvResponse {
        let succeeded = txn.compare.iter().all(|compare| compare.holds(self));
        let ops = if succeeded { txn.then } else { txn.otherwise };
        if let Err(refusal) = write::check_lifetimes(self, ops.iter().filter_map(KvOp::as_put)) {
            return KvResponse::Refused(refusal);
        }
        let mut writer = Writer::new(self);
        let results = ops.into_iter().map(|op| writer.op(op)).collect();
        let revision = writer.finish();
        KvResponse::Txn {
            revision,
            succeeded,
            results,
        }
    }

    fn grant(&mut self, ttl_ms: u64) -> KvResponse {
        if self.used().leases >= MAX_LEASES as u64 {
            return KvResponse::Refused(lease::too_many());
        }
        let owner = self.owners.granted(false);
        let lease = self.leases.grant(ttl_ms, false, owner);
        KvResponse::Leased { lease, ttl_ms }
    }

    fn renew(&mut self, lease: LeaseId) -> KvResponse {
        match self.leases.renew(lease) {
            Some(ttl_ms) => KvResponse::Leased { lease, ttl_ms },
            None => KvResponse::Refused(lease::not_found(lease)),
        }
    }

    fn revoke(&mut self, lease: LeaseId) -> KvResponse {
        if self.end_lease(lease).is_none() {
            return KvResponse::Refused(lease::not_found(lease));
        }
        let mut writer = Writer::new(self);
        let deleted = writer.delete_leased(lease);
        KvResponse::DeletedRange {
            revision: writer.finish(),
            deleted,
            more: false,
        }
    }

    /// Removes a lease, and gives it back to its owner. The caller deletes its keys.
    fn end_lease(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.leases.remove(id)?;
        self.owners.ended(lease.owner, lease.of_key);
        Some(lease)
    }

    fn compact(&mut self, revision: u64) -> KvResponse {
        if revision > self.revision {
            let current = self.revision;
            let error = KvReadError::FutureRevision { current };
            return KvResponse::Refused(Refusal::new(error.code(), error.to_string()));
        }
        self.history.compact(revision);
        let oldest = self.history.oldest();
        KvResponse::Compacted { oldest }
    }
}
