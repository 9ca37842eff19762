//! Requests that wait, and those to a node that cannot serve them.

use std::{future::pending, time::Duration};

use cluster_rig::Rig;
use hyper::Method;
use rivven_admin::internal::{ErrorBody, MembersBody};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{Api, coordination::Caller};

const LIMIT: Duration = Duration::from_secs(60);

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LIMIT, waiting).await.unwrap();
}

#[tokio::test]
async fn a_node_without_a_quorum_names_the_others_and_refuses_to_hold_requests() {
    let mut rig = Rig::new(2);
    // Nothing listens at this address. It is only published.
    rig.config_mut(2).admin.address = "127.0.0.1:9742".parse().unwrap();
    let mut nodes = rig.start_all().await;
    let api = Api::of(rig, nodes.remove(0), None);
    until(async || {
        let members = api.get::<MembersBody>("/v1/members").await.members;
        members
            .iter()
            .any(|member| member.api_address.as_deref() == Some("127.0.0.1:9742"))
    })
    .await;

    nodes[0].kill().await;
    until(async || api.cluster.no_quorum().is_some()).await;
    for (method, path) in [
        (Method::POST, "/v1/leases/1"),
        (Method::POST, "/v1/locks/a?lease=1&wait_ms=60000"),
        (Method::PUT, "/v1/kv/a?timeout_ms=100"),
        (Method::GET, "/v1/kv/a?timeout_ms=100"),
    ] {
        let answer = api.ask(method, path, "").await;
        let error: ErrorBody = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(
            (answer.status.as_u16(), error.code.as_str()),
            (503, "no-leader"),
            "{path}"
        );
        assert!(
            error.message.starts_with("this node has no quorum"),
            "{path}: {error:?}"
        );
    }
    let admin = Caller(&api, api.token.reveal());
    admin.ok("GET /v1/kv?consistency=stale", "").await;
    admin.ok("GET /v1/members?timeout_ms=60000", "").await;
}

#[tokio::test]
async fn a_connection_with_a_credential_serves_requests_after_a_wait() {
    let api = Api::start(None).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut server = JoinSet::new();
    server.spawn(api.service.clone().serve(listener, pending()));
    let credential = format!("authorization: Bearer {}\r\n", api.token.reveal());
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!("GET /v1/elections/e?wait_ms=1 HTTP/1.1\r\nhost: localhost\r\n{credential}");
    let requests = format!("{head}\r\n{head}connection: close\r\n\r\n");
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut answers = String::new();
    timeout(LIMIT, stream.read_to_string(&mut answers))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");
}
