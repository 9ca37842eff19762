//! [`CertificateRegistry`]: the certificates of the cluster and the revoked ones, in the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use rivven_transport::identity::{CLOCK_TOLERANCE_S, CertificateRecord, Holder, KeyHash, Revocations};
use rivven_types::explain;
use serde::{Deserialize, Serialize};

/// Maximum number of known certificates, expired ones not counted.
pub(crate) const MAX_CERTIFICATES: usize = 10_000;

/// Maximum length of a reason in bytes.
pub(crate) const MAX_REASON: usize = 256;

/// Certificates to revoke.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Revoke {
    /// The certificate with this serial number, and every other one with the same key.
    Serial(String),
    /// All certificates that this holder has so far. New ones with a new key are accepted.
    Holder(Holder),
}

impl Revoke {
    /// Holder, if all its certificates are meant, and not a single key.
    #[must_use]
    pub const fn holder(&self) -> Option<&Holder> {
        match self {
            Self::Holder(holder) => Some(holder),
            Self::Serial(_) => None,
        }
    }
}

/// Revocation in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Revoked certificates.
    pub revoked: Revoke,
    /// Time of the revocation in seconds since 1 January 1970.
    pub at_s: u64,
    /// Reason that the operator gave.
    pub reason: String,
    /// Keys that the revoked certificates are known to have.
    pub keys: BTreeSet<KeyHash>,
}

/// Reason why a revocation was not changed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeRefusal {
    /// The list is full. Delete revocations whose certificates are no longer valid.
    Full,
    /// There is no such revocation.
    Unknown,
    /// The serial number or the reason is too long, or the serial number is not hexadecimal.
    Malformed,
}

explain! {
    impl RevokeRefusal -> &'static str {
        Self::Full => REVOCATIONS_FULL(
                "{} revocations are in force, a fixed limit",
                CertificateRegistry::MAX_REVOCATIONS,
            )
            remedy(
                "delete those that no certificate needs any more with `rivven-node cert unrevoke \
                 --ended`; if there are none, `rivven-node cert rotate-ca` ends all earlier ones",
            ),
        Self::Unknown => UNKNOWN_REVOCATION("there is no revocation with this number")
            remedy("`rivven-node cert list` shows them"),
        Self::Malformed => BAD_REVOCATION(
                "the serial number must have 1 to 64 hexadecimal digits, and the reason at most \
                 {MAX_REASON} bytes",
            )
            remedy("`rivven-node cert list` shows serial numbers"),
    }
}

/// Change of the book. Contains the proposer's time, so that every node applies the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateCommand {
    /// Adds certificates that members have seen. `now_s` can be [`CertificateCommand::BEFORE_REVOCATION`].
    Record {
        /// Certificates that were presented.
        seen: Vec<CertificateRecord>,
        /// Time of the proposer, in seconds since 1 January 1970.
        now_s: u64,
    },
    /// Adds a revocation.
    Revoke {
        /// Certificates to refuse.
        revoke: Revoke,
        /// Reason that the operator gave.
        reason: String,
        /// Time of the proposer, in seconds since 1 January 1970.
        now_s: u64,
    },
    /// Removes a revocation.
    Unrevoke {
        /// Id of the revocation.
        id: u64,
    },
}

impl CertificateCommand {
    /// Level of the feature `rivven` that commands about certificates need.
    pub const LEVEL: u32 = 3;

    /// Level of the feature `rivven` from which on revocations learn keys from certificates that are presented later,
    /// and a repeated revocation renews the earlier one.
    pub(crate) const LEARNING_LEVEL: u32 = 5;

    /// Time in [`Self::Record`] that marks certificates which were presented before the certificates of their
    /// holder were revoked.
    pub const BEFORE_REVOCATION: u64 = 0;
}

/// Certificates of the cluster by serial number, and revocations by the log index that made them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRegistry {
    /// Certificates that members have seen, by serial number.
    pub known: BTreeMap<String, CertificateRecord>,
    /// Revocations by id.
    pub revocations: BTreeMap<u64, Revocation>,
}

impl CertificateRegistry {
    /// Maximum number of revocations. Further ones are refused, because forgetting an earlier one would admit its
    /// certificates again.
    pub const MAX_REVOCATIONS: usize = 10_000;

    /// Holder whose latest key `revoke` would revoke.
    pub fn holder_losing<'a>(&'a self, revoke: &'a Revoke) -> Option<&'a Holder> {
        Some(match revoke {
            Revoke::Holder(holder) => holder,
            Revoke::Serial(serial) => {
                let revoked = self.known.get(serial)?;
                let of_holder = self.known.values().filter(|known| known.holder == revoked.holder);
                let latest = of_holder.max_by_key(|known| known.issued_s)?;
                (latest.key == revoked.key).then_some(&revoked.holder)?
            }
        })
    }

    /// Applies `command`, the entry at `log_index`, with the finalised level of the feature `rivven`. Returns the
    /// number of the new or renewed revocation, or 0.
    pub(crate) fn apply(
        &mut self,
        (log_index, level): (u64, u32),
        command: CertificateCommand,
    ) -> Result<u64, RevokeRefusal> {
        let learns = level >= CertificateCommand::LEARNING_LEVEL;
        match command {
            CertificateCommand::Record { seen, now_s } => {
                if learns {
                    seen.iter().for_each(|record| self.learn(record, now_s));
                }
                self.record(seen, now_s);
                Ok(0)
            }
            CertificateCommand::Revoke {
                revoke,
                reason,
                now_s,
            } => {
                let revoke = checked(revoke)?;
                if reason.len() > MAX_REASON {
                    return Err(RevokeRefusal::Malformed);
                }
                let revocation = Revocation {
                    keys: self.keys_of(&revoke),
                    revoked: revoke,
                    at_s: now_s,
                    reason,
                };
                if let Some(id) = self.earlier(&revocation.revoked).filter(|_| learns) {
                    self.renew(id, revocation);
                    return Ok(id);
                }
                if self.revocations.len() >= Self::MAX_REVOCATIONS {
                    return Err(RevokeRefusal::Full);
                }
                self.revocations.insert(log_index, revocation);
                Ok(log_index)
            }
            CertificateCommand::Unrevoke { id } => {
                self.revocations.remove(&id).ok_or(RevokeRefusal::Unknown)?;
                Ok(0)
            }
        }
    }

    /// Whether further certificates can be added at `now_s`.
    pub fn has_room(&self, now_s: u64) -> bool {
        self.known.len() < MAX_CERTIFICATES || self.known.values().any(|known| known.expires_s < now_s)
    }

    /// Adds certificates while there is room, and first forgets expired ones.
    fn record(&mut self, seen: Vec<CertificateRecord>, now_s: u64) {
        if self.known.len() + seen.len() > MAX_CERTIFICATES {
            self.known.retain(|_, known| known.expires_s >= now_s);
        }
        for record in seen {
            if self.known.len() < MAX_CERTIFICATES {
                self.known.entry(record.serial.clone()).or_insert(record);
            }
        }
    }

    /// Adds the key of a certificate, presented at `now_s`, to the revocations of the certificate. So no certificate
    /// that is issued for this key later is accepted.
    fn learn(&mut self, record: &CertificateRecord, now_s: u64) {
        let is_new = !self.known.contains_key(&record.serial);
        for revocation in self.revocations.values_mut() {
            let is_revoked = match &revocation.revoked {
                Revoke::Serial(serial) => record.serial == *serial,
                Revoke::Holder(holder) => {
                    // Another member with a correct clock may have accepted it before.
                    let is_future = is_new && record.issued_s > now_s.saturating_add(CLOCK_TOLERANCE_S);
                    let is_earlier =
                        record.issued_s <= revocation.at_s || now_s == CertificateCommand::BEFORE_REVOCATION;
                    record.holder == *holder && (is_earlier || is_future)
                }
            };
            if is_revoked && revocation.keys.len() < MAX_CERTIFICATES {
                revocation.keys.insert(record.key);
            }
        }
    }

    /// Number of the first revocation of the same certificates.
    fn earlier(&self, revoke: &Revoke) -> Option<u64> {
        let mut all = self.revocations.iter();
        all.find(|(_, earlier)| earlier.revoked == *revoke)
            .map(|(id, _)| *id)
    }

    /// Extends the revocation `id` by a later one of the same certificates. Others of them, which earlier releases
    /// added for each repetition, become part of it.
    fn renew(&mut self, id: u64, mut later: Revocation) {
        self.revocations.retain(|other, earlier| {
            let is_same = earlier.revoked == later.revoked;
            if is_same {
                later.keys.append(&mut earlier.keys);
                later.at_s = later.at_s.max(earlier.at_s);
                if later.reason.is_empty() {
                    later.reason = std::mem::take(&mut earlier.reason);
                }
            }
            !is_same || *other == id
        });
        self.revocations.insert(id, later);
    }

    /// Keys that the certificates in `revoke` are known to have.
    fn keys_of(&self, revoke: &Revoke) -> BTreeSet<KeyHash> {
        let revoked = self.known.values().filter(|known| match revoke {
            Revoke::Serial(serial) => known.serial == *serial,
            Revoke::Holder(holder) => known.holder == *holder,
        });
        revoked.map(|known| known.key).collect()
    }

    /// Revocations in the form that connections are checked with.
    pub fn revocations(&self) -> Revocations {
        let mut all = Revocations::default();
        for revocation in self.revocations.values() {
            all.keys.extend(&revocation.keys);
            match &revocation.revoked {
                Revoke::Serial(serial) => drop(all.serials.insert(serial.clone())),
                Revoke::Holder(holder) => {
                    let until = all.holders.entry(holder.clone()).or_default();
                    *until = revocation.at_s.max(*until);
                }
            }
        }
        all
    }
}

/// Serial numbers are compared as upper-case digits, however they were typed.
///
/// # Errors
/// The serial number is malformed.
pub fn checked(revoke: Revoke) -> Result<Revoke, RevokeRefusal> {
    let Revoke::Serial(serial) = revoke else {
        return Ok(revoke);
    };
    let digits = serial.replace(':', "").to_ascii_uppercase();
    let digits = digits
        .strip_prefix("00")
        .filter(|rest| !rest.is_empty())
        .unwrap_or(&digits);
    if digits.is_empty() || digits.len() > 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(RevokeRefusal::Malformed);
    }
    Ok(Revoke::Serial(digits.to_owned()))
}

#[cfg(test)]
mod tests;
