//! Refusal to renew a certificate whose holder has moved on to another key.
//!
//! Each renewal makes a new key, so a caller with an earlier one is a copy, such as an old image of the machine.

use std::sync::Arc;

use crate::identity::CertificateRecord;

tokio::task_local! {
    /// Certificate of the member whose request for a renewal the current task handles. A call of a node to itself has none.
    pub static RENEWS_WITH: Arc<CertificateRecord>;
}

/// Function that lists the certificates that members have presented.
pub(super) type Seen = dyn Fn() -> Vec<CertificateRecord> + Send + Sync;

/// Whether the holder of `presented` has used a later certificate with another key. Dates after `now_s` come from a wrong
/// clock, and do not count.
pub(super) fn is_replaced(presented: &CertificateRecord, seen: &[CertificateRecord], now_s: u64) -> bool {
    let mut of_holder = seen.iter().filter(|other| other.holder == presented.holder);
    of_holder.any(|other| {
        other.key != presented.key && presented.issued_s < other.issued_s && other.issued_s <= now_s
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_certificate_of_the_same_holder_replaces_a_key() {
        let record = |holder: &str, key, issued_s| CertificateRecord {
            holder: holder.parse().unwrap(),
            serial: String::new(),
            key: [key; 32],
            issuer: String::new(),
            issued_s,
            expires_s: issued_s + 30,
        };
        for (seen, expected) in [
            (record("node/2", 2, 120), true),
            (record("node/2", 1, 120), false),
            (record("node/2", 2, 80), false),
            (record("node/3", 2, 120), false),
            (record("node/2", 2, 201), false),
        ] {
            let seen = [seen];
            assert_eq!(
                is_replaced(&record("node/2", 1, 100), &seen, 200),
                expected,
                "{seen:?}"
            );
        }
    }
}
