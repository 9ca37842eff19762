//! Tests of the roles in certificates, and the methods they may call.

use super::*;
use crate::{
    identity::{Label, SanTemplate, Subject},
    tests::network::{check_role, router_for_roles},
};

fn holder(ca: &CertificateAuthority, subject: &Subject, template: &SanTemplate) -> Transport {
    let issued = ca.issue_to(subject).unwrap();
    let identity =
        NodeIdentity::from_pem_with(ca.cert_pem(), issued.cert_pem(), issued.key_pem(), template).unwrap();
    quic(identity).router(router_for_roles()).start().unwrap()
}

#[tokio::test]
async fn the_observed_address_comes_from_members_and_not_from_clients() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let client = start(identity_of(&ca, &client("back-up")));
    introduce(&client, &one);
    assert_eq!(
        echo(&client, 1, ctx(5_000)).await.unwrap_err().code(),
        "role-not-allowed"
    );
    assert_eq!(one.observed_ip(), None);
    let two = start(identity(&ca, 2));
    introduce(&two, &one);
    echo(&two, 1, ctx(5_000)).await.unwrap();
    assert_eq!(one.observed_ip(), Some(Ipv4Addr::LOCALHOST.into()));
}

async fn check_roles(template: &SanTemplate) {
    let ca = authority().with_template(template.clone());
    let one = holder(&ca, &Subject::Node(1), template);
    let label = || Label::new("back-up").unwrap();
    for subject in [
        Subject::Node(2),
        Subject::Observer(3),
        Subject::Operator(label()),
        Subject::Client(label()),
    ] {
        let node = subject.node();
        let peer = holder(&ca, &subject, template);
        introduce(&peer, &one);
        check_role(&peer, subject.role()).await;
        // Members can be found and called; operators and clients cannot.
        let found = one.discover(peer.local_addr().unwrap().into(), ctx(1_500)).await;
        assert_eq!(found.is_ok(), subject.is_member(), "{subject}: {found:?}");
        assert_eq!(one.peer(node).is_some(), subject.is_member(), "{subject}");
    }
}

#[tokio::test]
async fn the_connections_of_one_client_do_not_count_for_another() {
    let ca = authority();
    let one = quic(identity(&ca, 1)).max_client_connections(8).start().unwrap();
    let client = |label: &str| {
        let client = quic(identity_of(&ca, &client(label)));
        let client = client.runtime(Handle::current()).start().unwrap();
        introduce(&client, &one);
        client
    };
    let mut greedy = Vec::new();
    // On a slow machine, a connection may be lost and release its permit.
    let (late, error) = loop {
        assert!(greedy.len() < 2 * 6, "nothing is refused");
        let client = client("greedy");
        let error = echo(&client, 1, ctx(3_000)).await.unwrap_err();
        if error.code() != "role-not-allowed" {
            break (client, error);
        }
        greedy.push(client);
    };
    assert!(greedy.len() >= 6, "{error}");
    assert_eq!(error.code(), "too-many-clients");
    let limit = "the limit is 6 for one certificate";
    assert!(error.to_string().contains(limit), "{error}");
    assert!(one.network().client_limit_reached().unwrap().contains(limit));
    let answered = async |client: &Transport| echo(client, 1, ctx(30_000)).await.unwrap_err();
    assert_eq!(answered(&client("modest")).await.code(), "role-not-allowed");
    // Closing the connections releases their permits.
    drop(greedy);
    let began = Instant::now();
    while answered(&late).await.code() != "role-not-allowed" {
        assert!(began.elapsed() < Duration::from_secs(30));
    }
}

#[tokio::test]
async fn a_method_can_be_called_by_the_roles_it_names_in_any_template() {
    check_roles(&SanTemplate::default()).await;
    let spiffe = "spiffe://example.org/rivven/{cluster}/{role}/{id}";
    check_roles(&spiffe.parse().unwrap()).await;
}

#[tokio::test]
async fn nodes_with_different_name_templates_refuse_each_other() {
    let spiffe: SanTemplate = "spiffe://example.org/{cluster}/{role}/{id}".parse().unwrap();
    let ca = authority();
    let one = start(identity(&ca, 1));
    let ca = ca.with_template(spiffe.clone());
    let two = holder(&ca, &Subject::Node(2), &spiffe);
    introduce(&two, &one);
    let error = echo(&two, 1, ctx(1_500)).await.unwrap_err();
    assert!(error.to_string().contains("has no name"), "{error}");
}

#[tokio::test]
async fn a_client_calls_on_the_connection_of_its_discovery() {
    let ca = authority();
    // A second connection would be refused.
    let one = quic(identity(&ca, 1)).max_client_connections(1).start().unwrap();
    let client = quic(identity_of(&ca, &client("fresh"))).start().unwrap();
    let addr = one.local_addr().unwrap().into();
    assert_eq!(client.discover(addr, ctx(30_000)).await.unwrap().node, 1);
    assert_eq!(client.status(1), PeerStatus::Up);
    let error = echo(&client, 1, ctx(30_000)).await.unwrap_err();
    assert_eq!(error.code(), "role-not-allowed");
}

#[tokio::test]
async fn a_command_on_a_host_is_an_operator_until_its_node_is_removed() {
    let ca = authority();
    let one = holder(&ca, &Subject::Node(1), &SanTemplate::default());
    let command = || {
        let on_host = identity(&ca, 2).on_host().unwrap();
        let command = quic(on_host).router(router_for_roles()).start().unwrap();
        introduce(&command, &one);
        command
    };
    check_role(&command(), crate::identity::Role::Operator).await;
    assert!(one.peer(2).is_none());
    one.deny(2);
    let error = echo(&command(), 1, ctx(5_000)).await.unwrap_err();
    assert!(error.to_string().contains("removed"), "{error}");
}
