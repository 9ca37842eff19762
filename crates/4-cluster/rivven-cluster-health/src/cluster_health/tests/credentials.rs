//! Authorities, and certificates of clients.

use rivven_cluster_metadata::certificates::CertificateRegistry;
use rivven_transport::{identity::CertificateRecord, internal::AuthorityRecord};

use super::{DAY_S, NOW_S, Survey, check};
use crate::cluster_health::Users;

const HEALTHY: &str = "HEALTHY · leader node 2 · survives 1 more failure · 0 partitions without leader";
const PLAN: &str = "on the machine with ca.key: rivven-node cert rotate-ca --ca DIR --plan";

/// Time in days from now.
fn day(days: i64) -> u64 {
    NOW_S.saturating_add_signed(days * DAY_S.cast_signed())
}

fn root(name: &str, from: i64, until: i64, is_above_node: bool) -> AuthorityRecord {
    AuthorityRecord {
        name: name.into(),
        id: name.into(),
        from_s: day(from),
        until_s: day(until),
        is_trusted: true,
        is_above_node,
    }
}

/// Certificates by holder, issuer, and first and last day. The authority `replaced` is not trusted.
fn users(list: &[(&str, &str, i64, i64)]) -> Users {
    let mut registry = CertificateRegistry::default();
    for (at, (holder, issuer, from, until)) in list.iter().enumerate() {
        let record = CertificateRecord {
            holder: holder.parse().unwrap(),
            serial: at.to_string(),
            key: [0; 32],
            issuer: (*issuer).into(),
            issued_s: day(*from),
            expires_s: day(*until),
        };
        registry.known.insert(record.serial.clone(), record);
    }
    Users::in_registry(&registry, |issuer| issuer != "replaced", NOW_S)
}

#[test]
fn the_nodes_that_trust_other_authorities_than_most_are_named() {
    let old = root("old", -900, 900, false);
    let new = root("new", -9, 900, true);
    let trust = |lists: [&[&AuthorityRecord]; 3]| {
        let lists = lists.map(|list| list.iter().copied().cloned().collect::<Vec<_>>());
        move |survey: &mut Survey| {
            for (node, list) in (1..).zip(lists) {
                survey.change(node, |report| report.authorities = list);
            }
        }
    };
    let differs =
        |than| format!("DEGRADED · node 3 trusts other certificate authorities than {than} · {PLAN}");
    let code = &["authorities-differ"];
    check(
        trust([&[&new], &[&new], &[&old, &new]]),
        &differs("nodes 1, 2"),
        code,
    );
    check(
        trust([&[&old, &new], &[&new, &old], &[&old]]),
        &differs("nodes 1, 2"),
        code,
    );
    // Node 2 reports no authorities.
    check(trust([&[&new], &[], &[&old, &new]]), &differs("node 1"), code);
    check(
        trust([&[&new], &[], &[&root("new", -1, 999, true)]]),
        HEALTHY,
        &[],
    );
}

#[test]
fn authorities_in_use_are_named_before_they_expire() {
    let all = |list: Vec<AuthorityRecord>| {
        move |survey: &mut Survey| {
            survey.users = users(&[("client/a", "of clients", -9, 90)]);
            survey.change_all(|report| report.authorities.clone_from(&list));
        }
    };
    let named = |end: &str| format!("DEGRADED · the certificate of the authority {end} · {PLAN}");
    let code = &["authority-expiring"];
    check(
        all(vec![root("a", -900, 20, true)]),
        &named("`a` expires in 20 days"),
        code,
    );
    check(
        all(vec![root("a", -900, -1, true)]),
        &named("`a` has expired"),
        code,
    );
    let of_clients = |until| root("of clients", -900, until, false);
    check(
        all(vec![of_clients(3)]),
        &named("`of clients` expires in 3 days"),
        code,
    );
    check(all(vec![of_clients(3), of_clients(900)]), HEALTHY, &[]);
    check(
        all(vec![root("a", -900, 31, true), root("unused", -900, 3, false)]),
        HEALTHY,
        &[],
    );
    check(all(vec![root("short-lived", -1, 6, true)]), HEALTHY, code);
    let intermediate = AuthorityRecord {
        is_trusted: false,
        ..root("Issuing", -900, 3, true)
    };
    check(
        |survey| {
            survey.change_all(|report| report.authorities = vec![root("a", -900, 900, true)]);
            survey.change(3, |report| report.authorities.push(intermediate));
        },
        "DEGRADED · the certificate of the authority `Issuing` expires in 3 days · on node 3: openssl storeutl -noout \
         -text -certs node.pem",
        code,
    );
}

#[test]
fn the_latest_certificate_of_each_client_is_named_before_it_expires() {
    let code = &["client-certificate-expiring"][..];
    let issue = "on the machine with ca.key: rivven-node cert issue --ca DIR --client a";
    let to_operator = "on the machine with ca.key: rivven-node cert issue --ca DIR --operator b";
    let ending = ("client/a", "ca", -360, 5);
    for (list, summary, codes) in [
        (
            &[ending][..],
            &*format!("DEGRADED · the certificate of client/a expires in 5 days · {issue}"),
            code,
        ),
        (
            &[ending, ("operator/b", "ca", -360, 3)],
            &format!(
                "DEGRADED · the certificate of operator/b expires in 3 days (and 1 more) · {to_operator}"
            ),
            code,
        ),
        (&[ending, ("client/a", "ca", -1, 364)], HEALTHY, &[]),
        (
            &[("client/a", "replaced", -360, 5), ("node/9", "ca", -360, 5)],
            HEALTHY,
            &[],
        ),
        // Short-lived and expired ones are worth a note, for a while.
        (&[("client/a", "ca", -6, 1)], HEALTHY, code),
        (&[("client/a", "ca", -360, -1)], HEALTHY, code),
        (
            &[("client/a", "ca", -360, -15), ("client/b", "ca", -2, -1)],
            HEALTHY,
            &[],
        ),
    ] {
        check(|survey| survey.users = users(list), summary, codes);
    }
}
