//! Refusal to renew a certificate whose holder has moved on to another key.
//!
//! Each renewal makes a new key, so a caller with an earlier one is a copy, such as an old image of the machine.

use rivven_transport_rpc::Rejection;
use rivven_types::codes;

use crate::identity::CertificateRecord;

/// Refusal of a member that asks for a renewal with `presented`, if `seen` has a later certificate with another key.
pub(super) fn refusal<'a>(
    presented: &CertificateRecord,
    seen: impl Iterator<Item = &'a CertificateRecord>,
    now_s: u64,
) -> Option<Rejection> {
    is_replaced(presented, seen, now_s).then(|| {
        let cause = format!("{} has been renewed with a newer key, so the caller is an old copy of it",
            presented.holder);
let remedy = "if the caller is the real node, someone else has renewed its certificate: revoke the node's \
                certificates, and give it a new key";
        Rejection::new(codes::KEY_REPLACED, cause).with_remedy(remedy)
    })
}

/// Dates after `now_s` come from a wrong clock, and do not count.
fn is_replaced<'a>(
    presented: &CertificateRecord,
    seen: impl Iterator<Item = &'a CertificateRecord>,
    now_s: u64,
) -> bool {
    let mut of_holder = seen.filter(|other| other.holder == presented.holder);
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
                is_replaced(&record("node/2", 1, 100), seen.iter(), 200),
                expected,
                "{seen:?}"
            );
        }
    }
}
