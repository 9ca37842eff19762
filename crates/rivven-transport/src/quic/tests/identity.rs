//! Tests of accepted and refused peers.

use rivven_transport_pki::internal::unchecked;
use rivven_transport_rpc::{LinkFault, Outcome};
use rivven_types::PeerAddr;

use super::*;
use crate::{identity::Validity, tests::warnings::Warnings};

/// Checks that node 1 refuses `other`, and that both sides log the reason. Returns the cause that `other` reports.
async fn check_refused(
    host: NodeIdentity,
    other: NodeIdentity,
    code: &str,
    reasons: &[&str],
) -> Option<LinkFault> {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let host = start(host);
    let other = start(other);
    introduce(&other, &host);
    let error = echo(&other, 1, ctx(1_500)).await.unwrap_err();
    assert_eq!(error.code(), code, "{error}");
    assert_eq!(error.outcome(), Outcome::NotDone);
    let text = warnings.text();
    for reason in reasons {
        assert!(text.contains(reason), "no {reason:?} in\n{text}");
    }
    let refusals = lock(&warnings.0)
        .iter()
        .filter(|line| line.contains("refused"))
        .count();
    assert!(refusals >= 2, "not both sides have logged it:\n{text}");
    assert!(error.to_string().contains(reasons[0]), "{error}");
    assert_eq!(host.peer(2), None);
    other.network().link_fault(1)
}

fn forged(ca: &CertificateAuthority, cluster: u8, node: NodeId, validity: Validity) -> NodeIdentity {
    let name = NodeName {
        cluster: ClusterId::from_bytes([cluster; 16]),
        node,
    };
    unchecked(name, ca.cert_pem(), &ca.issue_as(name, validity).unwrap()).unwrap()
}

fn valid() -> Validity {
    Validity::from_now(Duration::from_hours(1))
}

#[tokio::test]
async fn a_node_of_another_authority_or_cluster_is_refused_with_its_reason() {
    let ca = authority();
    let impostor = authority();
    let foreign = CertificateAuthority::generate(ClusterId::from_bytes([9; 16])).unwrap();
    for (other, code, reasons) in [
        (
            identity(&foreign, 2),
            "unreachable",
            ["UnknownIssuer", "different clusters"],
        ),
        // Another authority that claims to be the one of this cluster.
        (
            identity(&impostor, 2),
            "unreachable",
            ["BadSignature", "different clusters"],
        ),
        (
            forged(&ca, 9, 2, valid()),
            "incompatible",
            ["another cluster (01010101-", "refused"],
        ),
    ] {
        let fault = check_refused(identity(&ca, 1), other, code, &reasons).await;
        assert_eq!(
            fault,
            (code == "unreachable").then_some(LinkFault::OtherAuthority)
        );
    }
}

#[tokio::test]
async fn nodes_without_a_common_version_refuse_each_other_and_name_both_ranges() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let mut later = quic(identity(&ca, 2));
    later.versions = (4, 7);
    let later = later.start().unwrap();
    introduce(&one, &later);
    introduce(&later, &one);
    let ours = hello::VERSIONS;
    let theirs = (4, 7);
    // In either direction, the answering node refuses, and its text reaches the other side in the close
    // frame.
    for (from, to, ours, theirs) in [(&one, 2, theirs, ours), (&later, 1, ours, theirs)] {
        let error = echo(from, to, ctx(1_500)).await.unwrap_err();
        assert_eq!(
            (error.code(), error.outcome()),
            ("incompatible", Outcome::NotDone)
        );
        let ranges = format!(
            "this node speaks {} to {}, the peer {} to {}",
            ours.0, ours.1, theirs.0, theirs.1
        );
        assert!(error.to_string().contains(&ranges), "{error}");
    }
    assert_eq!((one.peer(2), later.peer(1)), (None, None));
}

#[tokio::test]
async fn release_0_1_5_is_served_and_older_releases_are_refused() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let start_speaking = |node, versions| {
        let mut builder = quic(identity(&ca, node));
        builder.versions = versions;
        let peer = builder.start().unwrap();
        introduce(&one, &peer);
        introduce(&peer, &one);
        peer
    };
    let previous = start_speaking(2, (1, 2));
    echo(&previous, 1, ctx(5_000)).await.unwrap();

    let older = start_speaking(3, (1, 1));
    for (from, to) in [(&older, 1), (&one, 3)] {
        let error = echo(from, to, ctx(1_500)).await.unwrap_err();
        assert_eq!(error.code(), "incompatible");
        assert!(error.to_string().contains("0.1.5 first"), "{error}");
    }
}

#[tokio::test]
async fn refused_connections_in_a_loop_are_logged_once() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let warnings = Warnings::default();
    let (host, addr) = {
        let _guard = tracing::subscriber::set_default(warnings.clone());
        let host = start(identity(&ca, 2));
        let addr: PeerAddr = host.local_addr().unwrap().into();
        (host, addr)
    };
    let other = start(forged(&ca, 9, 3, valid()));
    for _ in 0..30 {
        let refused = other.discover(addr.clone(), ctx(5_000)).await.unwrap_err();
        assert_eq!(refused.code(), "incompatible");
    }
    let text = warnings.text();
    // Each side finds the other's cluster wrong, and the first to do so closes the connection.
    assert!(text.matches("refused").count() <= 1, "{text}");
    // Other causes are logged, and valid peers are accepted.
    introduce(&host, &one);
    echo(&host, 1, ctx(5_000)).await.unwrap();
}

#[tokio::test]
async fn a_certificate_that_is_not_valid_now_is_refused_with_its_reason() {
    let ca = authority();
    for (start, reason) in [
        (978_307_200, "certificate has expired"),
        (4_102_444_800, "not yet valid"),
    ] {
        let hour = Validity {
            not_before: Duration::from_secs(start),
            not_after: Duration::from_secs(start + 3_600),
        };
        let other = forged(&ca, 1, 2, hour);
        let fault = check_refused(identity(&ca, 1), other, "unreachable", &[reason, "refused"]).await;
        assert_eq!(fault, Some(LinkFault::CertificateExpired));
    }
}

#[tokio::test]
async fn a_certificate_that_names_another_node_is_refused() {
    let ca = authority();
    // Another node than the expected one answers.
    let one = start(identity(&ca, 1));
    let three = start(identity(&ca, 3));
    one.set_address(2, three.local_addr().unwrap().into());
    let error = echo(&one, 2, ctx(1_500)).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("node 3 answered where node 2 was expected"),
        "{error}"
    );
    // The hello claims another node than the certificate.
    let name = NodeName {
        cluster: ca.cluster(),
        node: 2,
    };
    let liar = unchecked(name, ca.cert_pem(), &ca.issue(4).unwrap()).unwrap();
    let reasons = [
        "the peer's hello claims node 2, its certificate names node 4",
        "refused",
    ];
    check_refused(identity(&ca, 1), liar, "unreachable", &reasons).await;
}

#[tokio::test]
async fn a_second_process_of_the_same_node_is_refused() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = start(identity(&ca, 2));
    introduce(&two, &one);
    echo(&two, 1, ctx(5000)).await.unwrap();
    let double = identity(&ca, 2);
    let double_local = LocalIdentity {
        instance: InstanceId::from_bytes([99; 16]),
        ..local(&double, 1)
    };
    let double = QuicTransport::builder(double, double_local).start().unwrap();
    introduce(&double, &one);
    let error = echo(&double, 1, ctx(1_500)).await.unwrap_err();
    assert!(error.to_string().contains("duplicate node id"), "{error}");
    echo(&two, 1, ctx(5000)).await.unwrap();
    // It cannot connect to the other process with its id either.
    let found = double
        .discover(two.local_addr().unwrap().into(), ctx(1_500))
        .await;
    assert!(found.unwrap_err().to_string().contains("duplicate node id"));
}

#[tokio::test]
async fn discovery_returns_the_identity_of_the_answering_node() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = start(identity(&ca, 2));
    let of = |transport: &Transport| transport.local().as_peer();
    let addr = |transport: &Transport| transport.local_addr().unwrap().into();
    assert_eq!(one.discover(addr(&two), ctx(5000)).await.unwrap(), of(&two));
    assert_eq!(one.discover(addr(&one), ctx(5000)).await.unwrap(), of(&one));
    echo(&one, 2, ctx(5000)).await.unwrap();
    // The address of a connecting peer is remembered too.
    echo(&two, 1, ctx(5000)).await.unwrap();
    let foreign = start(forged(&ca, 9, 3, valid()));
    let error = one.discover(addr(&foreign), ctx(5000)).await.unwrap_err();
    assert_eq!(error.code(), "incompatible");
    let unresolved = one
        .discover("no-such-host.invalid:1".parse().unwrap(), ctx(5000))
        .await;
    assert_eq!(unresolved.unwrap_err().code(), "unreachable");
}

#[tokio::test]
async fn a_transport_starts_only_with_its_own_certificate_on_a_free_port() {
    let ca = authority();
    let other = local(&identity(&ca, 2), 1);
    let error = QuicTransport::builder(identity(&ca, 1), other)
        .start()
        .unwrap_err();
    assert_eq!(error.code(), "identity-mismatch");
    let one = start(identity(&ca, 1));
    let taken = one.local_addr().unwrap();
    let bind = |addr| quic(identity(&ca, 2)).bind(addr).start().unwrap_err();
    let error = bind(taken);
    assert_eq!(error.code(), "port-in-use");
    assert!(error.to_string().contains(&taken.port().to_string()));
    let foreign_addr = SocketAddr::from(([192, 0, 2, 1], 0));
    assert_eq!(bind(foreign_addr).code(), "bind-failed");
}
