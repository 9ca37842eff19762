//! Tests of certificate chains with an operator's own authorities: valid orders, and the error for each
//! fault.

use std::time::Duration;

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, SanType};
use rivven_crypto::SigningKey;

use super::super::{IdentityError, NodeIdentity, Validity};

const URI: &str = "rivven://7d1f7a52-6f0e-4c1e-9b1d-0c7f6f5a1b11/node/1";
const DAY: Duration = Duration::from_hours(24);

/// Holder of a certificate.
struct Holder {
    params: rcgen::CertificateParams,
    key: SigningKey,
    pem: String,
}

/// Creates a self-signed authority, valid for a day.
fn root(name: &str) -> Holder {
    certified(
        name,
        SigningKey::generate().unwrap(),
        None,
        Validity::from_now(DAY),
    )
}

fn below(name: &str, authority: &Holder, validity: Validity) -> Holder {
    certified(name, SigningKey::generate().unwrap(), Some(authority), validity)
}

fn certified(name: &str, key: SigningKey, authority: Option<&Holder>, validity: Validity) -> Holder {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, "Example");
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    (params.not_before, params.not_after) = (epoch + validity.not_before, epoch + validity.not_after);
    params.serial_number = Some(vec![1].into());
    params.key_identifier_method = KeyIdMethod::PreSpecified(vec![1]);
    if name == "node" {
        params.subject_alt_names = vec![SanType::URI(URI.try_into().unwrap())];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
    } else {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    let certificate = match authority {
        None => params.self_signed(&key),
        Some(by) => params.signed_by(&key, &Issuer::from_params(&by.params, &by.key)),
    };
    let pem = certificate.unwrap().pem();
    Holder { params, key, pem }
}

/// Validity period that ended yesterday.
fn ended() -> Validity {
    let now = Validity::from_now(Duration::ZERO).not_after;
    Validity {
        not_before: now - 10 * DAY,
        not_after: now - DAY,
    }
}

fn load(ca: &str, certificates: &[&Holder], key: &Holder) -> Result<NodeIdentity, IdentityError> {
    let text: String = certificates.iter().map(|holder| holder.pem.as_str()).collect();
    NodeIdentity::from_pem(ca, &text, &key.key.to_pem())
}

#[test]
fn certificates_can_be_in_any_order_and_unused_ones_are_ignored() {
    let root = root("Example Root");
    let middle = below("Example Issuing", &root, Validity::from_now(DAY));
    let node = below("node", &middle, Validity::from_now(DAY));
    let old = below("Example Old", &root, ended());
    let earlier = certified("node", copy(&node.key), Some(&middle), ended());
    // Peers reject a chain with an expired certificate, so expired ones are not sent.
    for (order, shown) in [
        (vec![&node, &middle], 2),
        (vec![&old, &middle, &node], 2),
        (vec![&earlier, &root, &node, &old, &middle], 3),
    ] {
        let identity = load(&root.pem, &order, &node).unwrap();
        assert!(!identity.is_expired());
        assert_eq!(identity.chain().len(), shown);
    }
}

#[test]
fn each_break_in_a_chain_is_named() {
    let valid = || Validity::from_now(DAY);
    let root = root("Example Root");
    let middle = below("Example Issuing", &root, valid());
    let node = below("node", &middle, valid());
    let check = |ca: &Holder, certificates: &[&Holder], key: &Holder, code, mentions: &str| {
        let error = load(&ca.pem, certificates, key).unwrap_err();
        assert_eq!(error.code(), code, "{error}");
        assert!(error.to_string().contains(mentions), "{error}");
    };
    let incomplete = "certificate-chain-incomplete";
    check(&root, &[&node], &node, incomplete, "signed by `Example Issuing`");
    // The same fault one level higher.
    let lower = below("Example Lower", &middle, valid());
    let deep = below("node", &lower, valid());
    check(
        &root,
        &[&deep, &lower],
        &deep,
        incomplete,
        "signed by `Example Issuing`",
    );

    let over = certified("Example Issuing", copy(&middle.key), Some(&root), ended());
    check(
        &root,
        &[&node, &over],
        &node,
        "authority-expired",
        "`Example Issuing` in node.pem",
    );

    // The root was renewed with a new key, or belongs to another cluster of the same operator.
    let unsigned = "certificate-not-signed-by-ca";
    let renewed = self::root("Example Root");
    check(
        &renewed,
        &[&node, &middle],
        &node,
        unsigned,
        "earlier key of the authority `Example Root`",
    );
    let foreign = self::root("Another Root");
    check(
        &foreign,
        &[&node, &middle, &root],
        &node,
        unsigned,
        "not signed by ca.pem",
    );

    let of_client = below("client", &root, valid());
    check(
        &root,
        &[&of_client],
        &of_client,
        "identity-malformed",
        "authority, not of a node",
    );
}

fn copy(key: &SigningKey) -> SigningKey {
    SigningKey::from_pem(&key.to_pem()).unwrap()
}
