//! Certificates that peers have presented, for the inventory of the cluster.

use std::collections::BTreeMap;

use rivven_transport_rpc::MAX_PRESENTED;

use crate::identity::{CertificateRecord, PresentedCertificate};

/// Latest certificates that peers have presented, each once.
#[derive(Debug, Default)]
pub(super) struct Presented {
    /// By serial number, with the order in which they were last presented.
    records: BTreeMap<String, (u64, PresentedCertificate)>,
    next: u64,
}

impl Presented {
    /// Adds a certificate that is presented at `now_s`, in seconds since 1 January 1970. Beyond [`MAX_PRESENTED`], it
    /// replaces the one that was not presented for the longest time.
    pub(super) fn add(&mut self, record: &CertificateRecord, now_s: u64) {
        self.next += 1;
        if let Some((order, _)) = self.records.get_mut(&record.serial) {
            *order = self.next;
            return;
        }
        if self.records.len() >= MAX_PRESENTED {
            let oldest = self.records.iter().min_by_key(|(_, (order, _))| *order);
            let oldest = oldest.map(|(serial, _)| serial.clone());
            oldest.and_then(|serial| self.records.remove(&serial));
        }
        let presented = PresentedCertificate {
            record: record.clone(),
            first_s: now_s,
        };
        self.records.insert(record.serial.clone(), (self.next, presented));
    }

    pub(super) fn list(&self) -> Vec<PresentedCertificate> {
        self.records
            .values()
            .map(|(_, presented)| presented.clone())
            .collect()
    }
}
