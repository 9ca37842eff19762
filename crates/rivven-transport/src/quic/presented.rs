//! Certificates that peers have presented, for the inventory of the cluster.

use std::collections::BTreeMap;

use rivven_transport_rpc::MAX_PRESENTED;

use crate::identity::{CertificateRecord, PresentedCertificate};

/// Time for which an expired certificate stays after its last use, in seconds. A member may still renew it.
const EXPIRED_KEPT_S: u64 = 86_400;

/// Latest certificates that peers have presented, each once.
#[derive(Debug, Default)]
pub(super) struct Presented {
    /// By serial number.
    records: BTreeMap<String, Entry>,
    next: u64,
}

#[derive(Debug)]
struct Entry {
    presented: PresentedCertificate,
    /// Order and time in which it was last presented.
    order: u64,
    last_s: u64,
}

impl Presented {
    /// Adds a certificate that is presented at `now_s`, in seconds since 1 January 1970. Beyond [`MAX_PRESENTED`], it
    /// replaces the one that was not presented for the longest time.
    pub(super) fn add(&mut self, record: &CertificateRecord, now_s: u64) {
        self.next += 1;
        if let Some(entry) = self.records.get_mut(&record.serial) {
            entry.order = self.next;
            entry.last_s = now_s;
            return;
        }
        if self.records.len() >= MAX_PRESENTED {
            let oldest = self.records.iter().min_by_key(|(_, entry)| entry.order);
            let oldest = oldest.map(|(serial, _)| serial.clone());
            oldest.and_then(|serial| self.records.remove(&serial));
        }
        let presented = PresentedCertificate {
            record: record.clone(),
            first_s: now_s,
        };
        let entry = Entry {
            presented,
            order: self.next,
            last_s: now_s,
        };
        self.records.insert(record.serial.clone(), entry);
    }

    /// Lists the certificates, and forgets those that have expired and are out of use at `now_s`.
    pub(super) fn list(&mut self, now_s: u64) -> Vec<PresentedCertificate> {
        self.records.retain(|_, entry| {
            now_s <= entry.presented.record.expires_s || now_s.saturating_sub(entry.last_s) <= EXPIRED_KEPT_S
        });
        self.records
            .values()
            .map(|entry| entry.presented.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_forgotten_once_it_is_both_expired_and_out_of_use() {
        let record = CertificateRecord {
            holder: "client/a".parse().unwrap(),
            serial: "A1".into(),
            key: [1; 32],
            issuer: "authority".into(),
            issued_s: 0,
            expires_s: 1_000_000,
        };
        let mut presented = Presented::default();
        presented.add(&record, 0);
        assert_eq!(presented.list(1_000_000).len(), 1);
        presented.add(&record, 2_000_000);
        assert_eq!(presented.list(2_000_000 + EXPIRED_KEPT_S).len(), 1);
        assert_eq!(presented.list(2_000_001 + EXPIRED_KEPT_S).len(), 0);
    }
}
