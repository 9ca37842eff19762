//! Reads from a certificate who holds it, and what it permits.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rivven_crypto::sha256;
use rivven_transport_rpc::identity::{Access, CertificateRecord, Label, Principal, Rights, Subject};
use rustls_pki_types::CertificateDer;

use super::{
    validity::BACKDATED,
    x509::{Certificate, hex},
};

/// Rights of the holder of `certificate`, which has connected from `address`.
pub fn rights_of(subject: &Subject, address: SocketAddr, certificate: &CertificateDer<'_>) -> Rights {
    if subject.is_member() {
        return Rights::MEMBER;
    }
    rights_with(subject, address, access_of(subject, certificate))
}

fn rights_with(subject: &Subject, address: SocketAddr, access: Option<Access>) -> Rights {
    let Some(access) = access else {
        return Rights::without_certificate(address);
    };
    Rights::of(Arc::new(Principal {
        name: format!("{}/{}", subject.role(), subject.id()),
        address: Some(address),
        access,
    }))
}

/// Operator as which a command counts that uses the certificate of `node`. `None` unless that is a node.
///
/// This gives the holder of a node's key no further power: a node may already propose any command.
#[must_use]
pub fn operator_on_host(node: &Subject) -> Option<Subject> {
    let Subject::Node(node) = node else {
        return None;
    };
    Label::new(&format!("on-node-{node}")).ok().map(Subject::Operator)
}

/// Rights of an [`operator_on_host`], which has connected from `address`.
#[must_use]
pub fn rights_on_host(operator: &Subject, address: SocketAddr) -> Rights {
    rights_with(operator, address, Access::from_uris(operator, std::iter::empty()))
}

/// Permissions that `certificate` gives `subject`; `None` for members, which use no API.
pub(crate) fn access_of(subject: &Subject, certificate: &CertificateDer<'_>) -> Option<Access> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok();
    Access::from_uris(subject, parsed.iter().flat_map(|parsed| parsed.valid_uri_names()))
}

/// Reads a certificate of `subject`. `None` if it is malformed.
pub fn record_of(subject: &Subject, certificate: &CertificateDer<'_>) -> Option<CertificateRecord> {
    let read = Certificate::read(certificate).ok()?;
    // `CertificateAuthority` writes this name, and dates each certificate back by the same time.
    let is_own = read.is_named_only(&format!("rivven {subject}"));
    let backdated = if is_own { BACKDATED } else { Duration::ZERO };
    Some(CertificateRecord {
        holder: subject.clone().into(),
        serial: hex(read.serial()),
        key: sha256(&read.key.bytes),
        issuer: read.issuer(),
        issued_s: (read.not_before + backdated).as_secs(),
        expires_s: read.not_after.as_secs(),
    })
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, collections::BTreeSet};

    use rivven_transport_rpc::identity::ParseNameError;
    use rivven_types::ClusterId;

    use super::*;
    use crate::{
        clock::WallClock,
        identity::{
            AccessRole, CLOCK_TOLERANCE_S, CertificateAuthority, Holder, KeyGrants, Label, Revocations,
            RevokedBy, Role, check::certificates,
        },
    };

    #[test]
    fn a_certificate_is_revoked_by_number_key_or_holder() {
        let authority = CertificateAuthority::generate(ClusterId::from_bytes([1; 16])).unwrap();
        let holder: Holder = "client/billing".parse().unwrap();
        let issued = authority.issue_to(holder.subject()).unwrap();
        let der = rivven_crypto::boundaries_on_lines(issued.cert_pem());
        let der =
            <CertificateDer<'_> as rustls_pki_types::pem::PemObject>::from_pem_slice(der.as_bytes()).unwrap();
        let record = record_of(holder.subject(), &der).unwrap();
        let now = WallClock::now().as_secs();
        assert!(record.issued_s.abs_diff(now) <= 5, "{record:?}");
        // The number has 127 random bits, and is written without leading zero bytes.
        assert!((24..=32).contains(&record.serial.len()), "{record:?}");

        let mut revoked = Revocations::default();
        assert!(!revoked.contains(&record));
        revoked.holders.insert(holder.clone(), record.issued_s - 1);
        revoked
            .holders
            .insert("operator/billing".parse().unwrap(), u64::MAX);
        assert!(!revoked.contains(&record), "issued later, or to another holder");
        let future = record.issued_s - CLOCK_TOLERANCE_S - 1;
        let found = revoked.find(&record, future).unwrap();
        assert_matches!(found, RevokedBy::Future { .. });
        assert_eq!(revoked.find(&record, future + 1), None);
        revoked.holders.insert(holder, record.issued_s);
        assert!(revoked.contains(&record));
        revoked.keys.insert(record.key);
        let found = revoked.find(&record, record.issued_s).unwrap();
        assert_matches!(found, RevokedBy::Date { .. });
        let by_serial = Revocations {
            serials: BTreeSet::from([record.serial.clone()]),
            ..Revocations::default()
        };
        assert!(by_serial.contains(&record));
        let by_key = Revocations {
            keys: BTreeSet::from([record.key]),
            ..Revocations::default()
        };
        assert!(by_key.contains(&record));
    }

    #[test]
    fn a_holder_has_one_spelling() {
        for text in ["node/3", "observer/4", "operator/ann", "client/billing-2"] {
            assert_eq!(text.parse::<Holder>().unwrap().to_string(), text);
        }
        for wrong in ["", "node", "node/03", "client/", "ca/1", "client/A"] {
            assert_eq!(wrong.parse::<Holder>(), Err(ParseNameError), "{wrong}");
        }
    }

    #[test]
    fn a_certificate_states_role_and_keys() {
        let operator = Subject::Operator(Label::new("alice").unwrap());
        let client = Subject::Client(Label::new("billing").unwrap());
        let grants = || KeyGrants::new(vec!["urn:rivven:read:jobs/".parse().unwrap()]).unwrap();
        for (subject, role, keys, expected, over_quic) in [
            (&operator, None, None, "admin", Role::Operator),
            (&operator, Some(AccessRole::Viewer), None, "viewer", Role::Client),
            (
                &operator,
                Some(AccessRole::Manager),
                Some(grants()),
                "manager, read jobs/",
                Role::Client,
            ),
            (&client, None, None, "client", Role::Client),
            (&client, None, Some(grants()), "client, read jobs/", Role::Client),
            (&client, Some(AccessRole::Viewer), None, "viewer", Role::Client),
        ] {
            let mut authority = CertificateAuthority::generate(ClusterId::from_bytes([1; 16])).unwrap();
            if let Some(role) = role {
                authority = authority.with_role(role);
            }
            let issued = authority
                .with_key_grants(keys.unwrap_or_default())
                .issue_to(subject)
                .unwrap();
            let chain = certificates(issued.cert_pem(), "test".as_ref()).unwrap();
            let access = access_of(subject, &chain[0]).unwrap();
            assert_eq!(access.to_string(), expected);
            assert_eq!(access.transport_role(), over_quic, "{expected}");
            let sees_keys = role.is_none_or(|role| role == AccessRole::Client) || expected.contains("jobs/");
            assert_eq!(access.allows_keys("jobs/1", false), sees_keys, "{expected}");
        }
    }
}
