//! Tests of the list of holders that are not up to date.

use std::collections::BTreeMap;

use rivven_admin::internal::{CertificateBody, CertificatesBody, IssuerKeyBody};
use rivven_transport::identity::{NodeIdentity, SanTemplate, issue_to, write_cluster};

use super::*;

/// Holder, part of its state, and part of what to do, in one text.
fn listed(rotation: &Rotation, survey: &Survey) -> Vec<String> {
    let all = waiting(rotation, survey).into_iter();
    all.map(|waiting| format!("{}: {}: {}", waiting.holder, waiting.state, waiting.todo))
        .collect()
}

/// Member with the certificate and the authorities of `identity`.
fn member(node: u64, identity: &NodeIdentity, is_writable: bool) -> MemberAuthoritiesBody {
    MemberAuthoritiesBody {
        node,
        error: None,
        authorities: identity.trusted().iter().map(hex).collect(),
        certificate: identity.certificate_pem(),
        is_writable,
        issuer: None,
    }
}

/// Member that refused the question with the error `code`.
fn refused(node: u64, identity: &NodeIdentity, code: &str) -> MemberAuthoritiesBody {
    let error = serde_json::json!({ "code": code, "message": "", "remedy": "" });
    MemberAuthoritiesBody {
        error: Some(serde_json::from_value(error).unwrap()),
        ..member(node, identity, false)
    }
}

fn client(issuer: &str) -> CertificateBody {
    CertificateBody {
        holder: "client/shop".into(),
        serial: "A1".into(),
        issuer: issuer.into(),
        issued_s: 1,
        expires_s: 2,
        state: "valid".into(),
    }
}

/// Answers of a cluster that has seen a client with a certificate of the earlier authority.
fn answers(members: Vec<MemberAuthoritiesBody>) -> Survey {
    Survey {
        members,
        certificates: CertificatesBody {
            certificates: vec![client("earlier")],
            revocations: Vec::new(),
        },
        tokens: vec!["grafana".into()],
        own: None,
        failed: BTreeMap::new(),
    }
}

/// Compares the list with lines whose parts are separated by ` … `.
#[track_caller]
fn check(rotation: &Rotation, survey: &Survey, expected: &[&str]) {
    let listed = listed(rotation, survey);
    assert_eq!(listed.len(), expected.len(), "{listed:#?}");
    for (line, expected) in listed.iter().zip(expected) {
        // Paths have backslashes on Windows.
        let line = line.replace('\\', "/");
        let mut parts = expected.split(" … ");
        assert!(parts.all(|part| line.contains(part)), "{line}: {expected}");
    }
}

#[test]
fn each_holder_that_is_not_up_to_date_has_its_own_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca");
    write_cluster(&ca, &[1, 2]).unwrap();
    let earlier = NodeIdentity::load(&ca.join("node-1")).unwrap();
    let mut survey = answers(vec![
        member(1, &earlier, true),
        member(2, &earlier, false),
        refused(3, &earlier, "unknown-method"),
        refused(4, &earlier, "unreachable"),
    ]);
    let mut rotation = Rotation::open(&ca).unwrap();
    rotation.begin().unwrap();
    let expected = [
        "node/1 … trusts the earlier … nothing",
        "node/2 … read-only … before step 2",
        "node/3 … is starting … wait",
        "node/4 … does not answer … member remove 4",
        "client/shop … earlier authority … HTTPS … ca/ca.pem before step 2",
        "token/grafana … HTTPS … ca/ca.pem before step 2",
        "any other client … HTTPS … ca/ca.pem before step 2",
    ];
    check(&rotation, &survey, &expected);

    rotation.issue(|_| false).unwrap();
    let prepared = waiting(&rotation, &survey);
    let copy = format!("copy ca.pem and node.pem from {}", ca.join("node-2").display());
    assert!(prepared[1].todo.contains(&copy), "{prepared:?}");
    rotation.switch_key().unwrap();
    let mut issuer = member(1, &NodeIdentity::load(&ca.join("node-1")).unwrap(), true);
    issuer.issuer = Some(IssuerKeyBody {
        file: "/etc/ca.key".into(),
        authority: issuer.authorities.first().cloned(),
    });
    survey.members = vec![issuer];
    let expected = [
        "node/1 … earlier key … /etc/ca.key",
        "client/shop … cert issue --ca … first do what the list says for the nodes",
    ];
    check(&rotation, &survey, &expected);
    survey.members.clear();
    let new = rotation.new_authority().unwrap().name();
    survey.certificates.certificates.push(client(new));
    check(&rotation, &survey, &[]);
    survey.certificates.certificates.clear();
    check(&rotation, &survey, &["clients … does not list"]);
}

#[test]
fn holders_that_the_cluster_has_not_reached_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca");
    write_cluster(&ca, &[1, 2]).unwrap();
    let jobs = "client/jobs".parse::<Holder>().unwrap();
    issue_to(&ca, jobs.subject(), &SanTemplate::default()).unwrap();
    let earlier = NodeIdentity::load(&ca.join("node-1")).unwrap();
    let mut rotation = Rotation::open(&ca).unwrap();
    rotation.begin().unwrap();
    // A cluster that has just started lists no certificate, and the holder still needs its instruction.
    let mut started = answers(Vec::new());
    started.certificates.certificates.clear();
    let expected = [
        "clients … does not list",
        "client/jobs … ca/ca.pem before step 2",
        "token/grafana",
        "any other client",
    ];
    check(&rotation, &started, &expected);
    rotation.issue(|_| false).unwrap();
    rotation.switch_key().unwrap();
    let mut survey = answers(Vec::new());
    let new = rotation.new_authority().unwrap().name();
    survey.certificates.certificates.push(client(new));
    check(
        &rotation,
        &survey,
        &["client/jobs … with a valid certificate … ca/client-jobs"],
    );

    // A node that was away during the whole change, and one that the command can still reach.
    rotation.finish().unwrap();
    survey.members = vec![refused(2, &earlier, "unreachable"), member(1, &earlier, true)];
    let expected = [
        "node/2 … does not answer … ca/node-2 … and start it … member remove 2",
        "node/1 … trusts the earlier … nothing",
        "client/jobs … with a valid certificate … ca/client-jobs",
    ];
    check(&rotation, &survey, &expected);
    std::fs::remove_file(ca.join("ca-old.key")).unwrap();
    let rotation = Rotation::open(&ca).unwrap();
    let todo = &waiting(&rotation, &survey)[1].todo;
    assert!(todo.replace('\\', "/").contains("ca/node-1"), "{todo}");
}
