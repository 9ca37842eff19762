//! Tests of long listings and their pages.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::{Method, Request, body::Bytes, header};
use rivven_admin::internal::{
    AssignmentsBody, CertificatesBody, ChangesBody, JoinTokensBody, ListingBody, MAX_BODY_BYTES, MembersBody,
    NodesBody, QuotasBody, TokensBody, TopicsBody,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::{Api, frame, revision};

async fn post(api: &Api, path: &str, body: Value) {
    let answer = api.ask(Method::POST, path, body.to_string()).await;
    assert!(answer.status.is_success(), "{path}: {:?}", answer.body);
}

/// Starts a cluster with some topics, tokens and revocations.
async fn filled() -> Api {
    let api = Api::start(None).await;
    for (serial, name, partitions) in [(2, "orders", 2_000), (3, "audit", 3), (4, "payments", 2)] {
        let topic = json!({"name": name, "partitions": partitions, "replication_factor": 1});
        post(&api, "/v1/topics", topic).await;
        post(&api, "/v1/tokens", json!({"name": name, "role": "viewer"})).await;
        post(&api, "/v1/revocations", json!({"serial": format!("0A0{serial}")})).await;
    }
    api
}

/// Asserts that `text` is exactly what `serde_json` makes of a `T`.
fn exact<T: Serialize + DeserializeOwned>(text: &str) -> T {
    let body: T = serde_json::from_str(text).unwrap();
    assert!(serde_json::to_string(&body).unwrap() == text, "{text:.300}");
    body
}

async fn get_exact<T: Serialize + DeserializeOwned>(api: &Api, path: &str) -> T {
    let body = api.ask(Method::GET, path, "").await.body;
    exact(std::str::from_utf8(&body).unwrap().strip_suffix('\n').unwrap())
}

/// Entries of all pages of `limit` entries, by their `start_after`.
async fn pages(api: &Api, path: &str, limit: usize, names: impl Fn(&Value) -> Vec<String>) -> Vec<String> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let page: Value = api.get(&format!("{path}?limit={limit}{after}")).await;
        let names = names(&page);
        assert!(names.len() <= limit);
        all.extend(names);
        if !page["more"].as_bool().unwrap() {
            return all;
        }
        after = format!("&start_after={}", all.last().unwrap());
    }
}

/// Values of `fields`, joined by slashes, of each entry of `list`.
fn names(body: &Value, list: &str, fields: &[&str]) -> Vec<String> {
    let name = |entry: &Value| {
        let values: Vec<_> = fields.iter().map(|field| entry[field].to_string()).collect();
        values.join("/").replace('"', "")
    };
    body[list].as_array().unwrap().iter().map(name).collect()
}

#[tokio::test]
async fn listings_have_the_bytes_of_their_bodies_and_pages_add_up() {
    let api = filled().await;
    let whole: AssignmentsBody = get_exact(&api, "/v1/assignments").await;
    assert_eq!(
        (whole.partitions.len(), &*whole.partitions[0].topic),
        (2_005, "orders")
    );
    get_exact::<AssignmentsBody>(&api, "/v1/topics/orders").await;
    get_exact::<TopicsBody>(&api, "/v1/topics").await;
    get_exact::<MembersBody>(&api, "/v1/members").await;
    get_exact::<NodesBody>(&api, "/v1/nodes").await;
    get_exact::<TokensBody>(&api, "/v1/tokens").await;
    get_exact::<JoinTokensBody>(&api, "/v1/join-tokens").await;
    get_exact::<CertificatesBody>(&api, "/v1/certificates").await;
    get_exact::<QuotasBody>(&api, "/v1/quotas").await;

    for (path, list, fields, limit) in [
        ("/v1/topics", "topics", &["name"][..], 1),
        ("/v1/topics/orders", "partitions", &["partition"], 500),
        ("/v1/members", "members", &["node_id"], 1),
        ("/v1/nodes", "nodes", &["node_id"], 1),
        ("/v1/tokens", "tokens", &["name"], 2),
        ("/v1/join-tokens", "tokens", &["id"], 2),
    ] {
        let paged = pages(&api, path, limit, |page| names(page, list, fields)).await;
        assert_eq!(paged, names(&api.get(path).await, list, fields), "{path}");
    }
    let credentials = |page: &Value| {
        let revocations = names(page, "revocations", &["id"]).into_iter();
        let mut all = names(page, "certificates", &["serial"]);
        all.extend(revocations.map(|id| format!("revocation/{id}")));
        all
    };
    let paged = pages(&api, "/v1/certificates", 1, credentials).await;
    assert_eq!(paged, credentials(&api.get("/v1/certificates").await));

    let partitions = |page: &Value| names(page, "partitions", &["topic", "partition"]);
    let expected = [("audit", 3), ("orders", 2_000), ("payments", 2)];
    let expected = expected.map(|(name, count)| (0..count).map(move |number| format!("{name}/{number}")));
    let expected: Vec<_> = expected.into_iter().flatten().collect();
    assert_eq!(pages(&api, "/v1/assignments", 1_001, partitions).await, expected);
    revision(&api.ask(Method::DELETE, "/v1/topics/orders", "").await);
    let rest = api.get("/v1/assignments?start_after=orders/7").await;
    assert_eq!(partitions(&rest), ["payments/0", "payments/1"]);
    for query in [
        "assignments?start_after=orders",
        "nodes?start_after=a",
        "topics?limit=-1",
    ] {
        api.refuses(&format!("GET /v1/{query}"), "", 400, "bad-parameter")
            .await;
    }
}

async fn open(
    api: &Api,
    path: &str,
) -> impl hyper::body::Body<Data = Bytes, Error = super::Infallible> + Unpin + use<> {
    let request = Request::get(path).header(header::HOST, "localhost");
    let request = request.body(Full::new(Bytes::new())).unwrap();
    api.service.handle(request).await.into_body()
}

#[tokio::test]
async fn a_long_listing_comes_in_small_pieces_from_one_snapshot() {
    let api = Api::start(None).await;
    let topic = json!({"name": "orders", "partitions": 4_000, "replication_factor": 1});
    post(&api, "/v1/topics", topic).await;
    let mut body = open(&api, "/v1/assignments").await;
    let mut text = frame(&mut body).await;
    revision(&api.ask(Method::DELETE, "/v1/topics/orders", "").await);
    assert!(text.len() < 64 << 10, "{} bytes", text.len());
    text += std::str::from_utf8(&body.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(exact::<AssignmentsBody>(text.trim_end()).partitions.len(), 4_000);
}

#[tokio::test]
async fn large_values_are_listed_and_watched_in_small_pieces() {
    let api = Api::start(None).await;
    let mut watch = open(&api, "/v1/watch").await;
    frame(&mut watch).await;
    for path in ["/v1/kv/a%22?ttl_ms=600000", "/v1/kv/b", "/v1/kv/c", "/v1/kv/d"] {
        revision(&api.ask(Method::PUT, path, vec![7; MAX_BODY_BYTES]).await);
    }
    let listing: ListingBody = get_exact(&api, "/v1/kv").await;
    assert!(listing.more && listing.entries[0].lease.is_some());
    let mut text = String::new();
    while !text.contains("\n\n") {
        let piece = frame(&mut watch).await;
        assert!(piece.len() < 64 << 10, "{} bytes", piece.len());
        text += &piece;
    }
    let data = text.lines().find_map(|line| line.strip_prefix("data: ")).unwrap();
    let changes = exact::<ChangesBody>(data).changes;
    assert!(changes[0].entry.as_ref() == listing.entries.first());
}

#[tokio::test]
async fn watches_leave_the_connections_to_other_requests() {
    let api = Api::start(None).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut server = JoinSet::new();
    server.spawn(api.service.clone().serve(listener, std::future::pending()));
    let mut open = Vec::new();
    // More than one source may have of other connections. With few open files, the last ones are refused.
    for _ in 0..200 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut head = [0; 12];
        let answered = tokio::time::timeout(Duration::from_secs(20), stream.read_exact(&mut head));
        answered.await.unwrap().unwrap();
        assert!([b"HTTP/1.1 200", b"HTTP/1.1 503"].contains(&&head));
        open.push(stream);
    }
}
