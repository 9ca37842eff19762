//! Tests of the API on a cluster of one node in this process.

// The future of a request nests from the route parser down to the log.
#![recursion_limit = "256"]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use cluster_rig::Rig;
use http_body_util::{BodyExt as _, Full};
use hyper::{Method, Request, StatusCode, header};
use rivven_admin::{
    AdminOptions, AdminService, AdminToken, HealthService, MetricsRecorder, TOKEN_BYTES,
    internal::{APPLIED_INDEX_HEADER, ErrorBody, GossipKeysBody, ListingBody, MAX_BODY_BYTES, SessionBody},
};
use rivven_cluster::{AnonymousAccess, Cluster, ClusterConfig};
use serde::de::DeserializeOwned;

#[path = "api/coordination.rs"]
mod coordination;
#[path = "api/listings.rs"]
mod listings;
#[path = "api/locks.rs"]
mod locks;
#[path = "api/long_poll.rs"]
mod long_poll;
#[path = "api/partitions.rs"]
mod partitions;
#[path = "api/protocol.rs"]
mod protocol;
#[path = "api/slow_watches.rs"]
mod slow_watches;
#[path = "api/snapshot.rs"]
mod snapshot;
#[path = "api/time_limits.rs"]
mod time_limits;
#[path = "api/traces.rs"]
mod traces;

struct Api {
    service: AdminService,
    cluster: Cluster,
    token: AdminToken,
    rig: Rig,
}

struct Answer {
    status: StatusCode,
    headers: header::HeaderMap,
    body: Bytes,
}

impl Api {
    /// Starts a cluster and its API, with open reads. Only one test may pass a recorder, because a process has only one.
    async fn start(metrics: Option<MetricsRecorder>) -> Self {
        Self::start_with(metrics, |config| config.admin.anonymous = AnonymousAccess::Read).await
    }

    async fn start_with(metrics: Option<MetricsRecorder>, configure: fn(&mut ClusterConfig)) -> Self {
        let mut rig = Rig::new(1);
        // A node without peers, on ports that the system chooses.
        let mut config = ClusterConfig::dev(rig.data_dir(1));
        config.tls_dir = Some(rig.tls_dir(1));
        configure(&mut config);
        *rig.config_mut(1) = config;
        let cluster = rig.start_all().await.remove(0);
        Self::of(rig, cluster, metrics)
    }

    fn of(rig: Rig, cluster: Cluster, metrics: Option<MetricsRecorder>) -> Self {
        let token = AdminToken::from_random([3; TOKEN_BYTES]);
        let options = AdminOptions {
            token: token.clone(),
            host_names: vec!["node1.example".into()],
            metrics,
        };
        Self {
            service: AdminService::new(cluster.clone(), options),
            cluster,
            token,
            rig,
        }
    }

    /// Sends a request with the admin token.
    async fn ask(&self, method: Method, path: &str, body: impl Into<Bytes>) -> Answer {
        let bearer = format!("Bearer {}", self.token.reveal());
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "127.0.0.1:9640")
            .header(header::AUTHORIZATION, bearer)
            .body(Full::new(body.into()))
            .unwrap();
        self.send(request).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> T {
        serde_json::from_slice(&self.ask(Method::GET, path, "").await.body).unwrap()
    }

    async fn send(&self, request: Request<Full<Bytes>>) -> Answer {
        let (head, body) = self.service.handle(request).await.into_parts();
        Answer {
            status: head.status,
            headers: head.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }

    /// Asserts that a request such as `GET /v1/status` is refused with `status` and `code`.
    async fn refuses(&self, request: &str, body: impl Into<Bytes>, status: u16, code: &str) {
        let (method, path) = request.split_once(' ').unwrap();
        let answer = self.ask(method.parse().unwrap(), path, body).await;
        let error: ErrorBody = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(
            (answer.status.as_u16(), error.code.as_str()),
            (status, code),
            "{path}: {}",
            error.message
        );
        assert!(
            !error.message.is_empty() && !error.remedy.is_empty(),
            "{path}: {error:?}"
        );
    }
}

fn revision(answer: &Answer) -> u64 {
    assert_eq!(answer.status, StatusCode::OK, "{:?}", answer.body);
    let body: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    body["revision"].as_u64().unwrap()
}

/// Reaches the limit "body of an HTTP request".
#[tokio::test]
async fn keys_topics_and_views_work_and_mistakes_are_named() {
    let api = Api::start(Some(MetricsRecorder::install().unwrap())).await;
    keys(&api).await;
    past_and_prefix(&api).await;
    lifetimes(&api).await;
    sessions(&api).await;
    partitions::topics(&api).await;
    protocol::conditions(&api).await;
    protocol::heads(&api).await;
    protocol::ranges_and_media_types(&api).await;
    views(&api).await;
    traces::follow(&api).await;
    join_tokens(&api).await;
    gossip_keys(&api).await;
    snapshot::backups(&api).await;
    guards(&api).await;
    api.cluster.shutdown().await;
    api.refuses("PUT /v1/kv/late", "v", 503, "not-ready").await;
}

async fn keys(api: &Api) {
    let first = revision(&api.ask(Method::PUT, "/v1/kv/a/b%20c", "one").await);
    let found = api.ask(Method::GET, "/v1/kv/a/b%20c", "").await;
    assert_eq!((found.status, &found.body[..]), (StatusCode::OK, &b"one"[..]));
    assert_eq!(found.headers[header::ETAG], format!("\"{first}\""));
    assert!(
        found.headers[APPLIED_INDEX_HEADER]
            .to_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
            > 0
    );
    let stale = api
        .ask(Method::GET, "/v1/kv/a%2Fb%20c?consistency=stale", "")
        .await;
    assert_eq!(stale.body, "one");

    api.refuses(
        "PUT /v1/kv/a/b%20c?if_revision=0",
        "two",
        412,
        "revision-mismatch",
    )
    .await;
    let path = format!("/v1/kv/a/b%20c?if_revision={first}");
    let second = revision(&api.ask(Method::PUT, &path, "two").await);
    assert!(second > first);
    api.refuses(&format!("DELETE {path}"), "", 412, "revision-mismatch")
        .await;
    revision(&api.ask(Method::DELETE, "/v1/kv/a/b%20c", "").await);
    api.refuses("GET /v1/kv/a/b%20c", "", 404, "key-not-found").await;

    revision(&api.ask(Method::PUT, "/v1/kv/big", vec![7; MAX_BODY_BYTES]).await);
    api.refuses(
        "PUT /v1/kv/big",
        vec![7; MAX_BODY_BYTES + 1],
        413,
        "body-too-large",
    )
    .await;
    let long = format!("/v1/kv/{}", "k".repeat(5000));
    let answer = api.ask(Method::PUT, &long, "v").await;
    assert!(answer.status.is_client_error(), "{:?}", answer.body);
}

async fn past_and_prefix(api: &Api) {
    let first = revision(&api.ask(Method::PUT, "/v1/kv/p/1", "old").await);
    revision(&api.ask(Method::PUT, "/v1/kv/p/2", vec![0xfb, 0xff]).await);
    let last = revision(&api.ask(Method::PUT, "/v1/kv/p/1", "new").await);
    let past = api
        .ask(Method::GET, &format!("/v1/kv/p/1?revision={first}"), "")
        .await;
    assert_eq!((past.status, &past.body[..]), (StatusCode::OK, &b"old"[..]));
    api.refuses("GET /v1/kv/p/1?revision=999999", "", 404, "future-revision")
        .await;

    let list = async |query: &str| api.get::<ListingBody>(&format!("/v1/kv?{query}")).await;
    let now = list("prefix=p/").await;
    let keys: Vec<_> = now
        .entries
        .iter()
        .map(|entry| (entry.key.as_str(), entry.version))
        .collect();
    assert_eq!(
        (now.revision, keys, now.more),
        (last, vec![("p/1", 2), ("p/2", 1)], false)
    );
    assert_eq!(now.entries[1].value_base64, "+/8=");
    let then = list(&format!("prefix=p/&revision={first}")).await;
    assert_eq!(
        (then.entries.len(), then.entries[0].value_base64.as_str()),
        (1, "b2xk")
    );
    let page = list("prefix=p/&limit=1").await;
    assert_eq!((page.entries.len(), page.more), (1, true));
    let kv = api.cluster.kv();
    let many = (0..=1_000).map(|key| kv.put(format!("many/{key}"), "v"));
    futures_util::future::try_join_all(many).await.unwrap();
    let long = list("prefix=many/&limit=99999").await;
    assert_eq!((long.entries.len(), long.more), (1_000, true));
    let rest = list("prefix=p/&start_after=p/1").await;
    assert_eq!((rest.entries[0].key.as_str(), rest.more), ("p/2", false));
}

async fn lifetimes(api: &Api) {
    let put = api.ask(Method::PUT, "/v1/kv/lasts?ttl_ms=1000", "v").await;
    let body: serde_json::Value = serde_json::from_slice(&put.body).unwrap();
    assert!(body["lease"].as_u64().is_some(), "{body}");
    assert_eq!(
        api.ask(Method::GET, "/v1/kv/lasts", "").await.status,
        StatusCode::OK
    );
    let ended = async {
        while api.ask(Method::GET, "/v1/kv/lasts", "").await.status == StatusCode::OK {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ended)
        .await
        .unwrap();
    api.refuses("PUT /v1/kv/lasts?ttl_ms=1", "v", 400, "ttl-out-of-range")
        .await;
}

async fn sessions(api: &Api) {
    let opened = api.ask(Method::POST, "/v1/sessions?ttl_ms=60000", "").await;
    let SessionBody { session } = serde_json::from_slice(&opened.body).unwrap();
    let put = |seq: u64| format!("/v1/kv/once?session={session}&seq={seq}");
    let first = revision(&api.ask(Method::PUT, &put(1), "v").await);
    let again = revision(&api.ask(Method::PUT, &put(1), "v").await);
    assert_eq!(first, again, "a repeated write gets the answer of the first one");
    assert!(revision(&api.ask(Method::PUT, &put(2), "v").await) > first);
    api.refuses(&format!("PUT {}", put(1)), "other", 409, "session-number-reused")
        .await;

    let path = format!("/v1/sessions/{session}");
    for method in [Method::POST, Method::DELETE] {
        assert_eq!(api.ask(method, &path, "").await.status, StatusCode::OK);
    }
    api.refuses(&format!("POST {path}"), "", 404, "session-lost")
        .await;
    api.refuses(&format!("PUT {}", put(3)), "v", 504, "session-lost")
        .await;
}

/// Next frame of a watch.
async fn frame(body: &mut (impl hyper::body::Body<Data = Bytes, Error = Infallible> + Unpin)) -> String {
    let frame = tokio::time::timeout(Duration::from_secs(30), body.frame()).await;
    let data = frame
        .expect("in time")
        .expect("an event")
        .unwrap()
        .into_data()
        .unwrap();
    String::from_utf8(data.to_vec()).unwrap()
}

/// Reaches the limit "watches of one node over HTTP".
#[tokio::test]
async fn a_watch_sends_the_state_then_changes_and_says_how_it_ends() {
    let api = Api::start(None).await;
    let first = revision(&api.ask(Method::PUT, "/v1/kv/w/1", "v").await);
    let watch = async |path: String| {
        let request = Request::get(path).header(header::HOST, "localhost");
        let response = api
            .service
            .handle(request.body(Full::new(Bytes::new())).unwrap())
            .await;
        assert_eq!(response.headers()[header::CONTENT_TYPE], "text/event-stream");
        response.into_body()
    };
    let mut body = watch("/v1/watch?prefix=w/".into()).await;
    let entry = format!(
        r#"{{"key":"w/1","value_base64":"dg==","create_revision":{first},"mod_revision":{first},"version":1}}"#
    );
    assert_eq!(
        frame(&mut body).await,
        format!(
            "event: snapshot\nid: {first}\ndata: {{\"revision\":{first},\"entries\":[{entry}],\"more\":false}}\n\n"
        )
    );
    revision(&api.ask(Method::PUT, "/v1/kv/other", "v").await);
    let removed = revision(&api.ask(Method::DELETE, "/v1/kv/w/1", "").await);
    let change = format!(
        "event: changes\nid: {removed}\ndata: {{\"revision\":{removed},\"changes\":[{{\"key\":\"w/1\",\"entry\":null}}]}}\n\n"
    );
    assert_eq!(frame(&mut body).await, change);
    let mut resumed = watch(format!("/v1/watch?prefix=w/&from_revision={removed}")).await;
    assert_eq!(frame(&mut resumed).await, change);

    protocol::the_limit_of_watches_is_named(&api, 2).await;
    let mut all = watch("/v1/watch?prefix=w/&from_revision=0".into()).await;
    let oldest = frame(&mut all).await;
    assert!(
        oldest.starts_with(&format!("event: changes\nid: {first}\n")),
        "{oldest}"
    );
    drop(all);
    api.cluster.kv().compact(first).await.unwrap();
    let mut forgotten = watch("/v1/watch?from_revision=0".into()).await;
    let end = frame(&mut forgotten).await;
    assert!(
        end.starts_with("event: end\nid: \ndata: {\"code\":\"compacted\""),
        "{end}"
    );
    assert!(forgotten.frame().await.is_none());

    let (end, _) = tokio::join!(frame(&mut body), api.cluster.shutdown());
    assert!(
        end.starts_with("event: end\ndata: {\"code\":\"stopped\""),
        "{end}"
    );
}

async fn views(api: &Api) {
    for path in [
        "/v1/status",
        "/v1/members",
        "/v1/topics",
        "/v1/assignments",
        "/livez",
        "/readyz",
        "/metrics",
    ] {
        assert_eq!(
            api.ask(Method::GET, path, "").await.status,
            StatusCode::OK,
            "{path}"
        );
    }
    let one = api.ask(Method::GET, "/readyz/raft_leader", "").await;
    assert!(one.body.starts_with(b"[+]raft_leader ok"), "{:?}", one.body);
    api.refuses("GET /readyz/nonsense", "", 404, "unknown-check")
        .await;
    api.refuses("GET /v2/status", "", 404, "unknown-path").await;
    let page = api.ask(Method::GET, "/", "").await;
    assert!(page.body.starts_with(b"<!doctype html>"));
    for (header, value) in [
        ("content-type", "text/html; charset=utf-8"),
        (
            "content-security-policy",
            "default-src 'none'; script-src 'sha256-",
        ),
        ("x-content-type-options", "nosniff"),
    ] {
        assert!(
            page.headers[header].to_str().unwrap().starts_with(value),
            "{header}"
        );
    }
    api.refuses("POST /", "", 405, "method-not-allowed").await;
    api.refuses("POST /v1/leader/transfer?to=9", "", 400, "not-a-voter")
        .await;

    // State of the node, and the metrics of its libraries.
    let text = api.ask(Method::GET, "/metrics", "").await.body;
    let text = std::str::from_utf8(&text).unwrap();
    for line in [
        "rivven_raft_is_leader 1",
        "# TYPE rivven_raft_log_commit_seconds histogram",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
    }
    let health = HealthService::new(api.cluster.clone());
    let ask = |path: &str| {
        health
            .handle(&Request::get(path).body(()).unwrap())
            .status()
            .as_u16()
    };
    assert_eq!((ask("/readyz"), ask("/metrics")), (200, 200));
    assert_eq!(
        (ask("/v1/status"), ask("/v1/kv/big")),
        (404, 404),
        "nothing but health"
    );
}

/// The only member acknowledges new keys at once.
async fn gossip_keys(api: &Api) {
    for _ in 0..2 {
        let before = api.cluster.status().gossip_key_epoch.unwrap();
        let answer = api.ask(Method::POST, "/v1/gossip-keys", "").await;
        assert_eq!(answer.status, StatusCode::OK);
        let body: GossipKeysBody = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(body.epoch, before + 1);
        while api.cluster.status().gossip_key_epoch != Some(body.epoch) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    api.refuses("GET /v1/gossip-keys", "", 405, "method-not-allowed")
        .await;
}

/// The node cannot issue certificates, because it has no CA key.
async fn join_tokens(api: &Api) {
    let path = "/v1/join-tokens";
    for (body, status, code) in [
        (r#"{"node":4}"#, 503, "no-issuer"),
        (r#"{"node":4,"life_s":1}"#, 400, "join-token-life"),
        (r#"{"node":4,"life":60}"#, 400, "bad-json"),
        ("", 400, "bad-json"),
    ] {
        api.refuses(&format!("POST {path}"), body, status, code).await;
    }
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header(header::HOST, "127.0.0.1:9640");
    let answer = api
        .send(request.body(Full::new(r#"{"node":4}"#.into())).unwrap())
        .await;
    assert_eq!(answer.status, StatusCode::UNAUTHORIZED, "{:?}", answer.body);
}

async fn guards(api: &Api) {
    for misplaced in [r#"{"if_revision":1}"#, "if_revision=1"] {
        api.refuses("DELETE /v1/kv/big", misplaced, 400, "bad-parameter")
            .await;
    }
    let request = |method: Method, host: &str| {
        let request = Request::builder()
            .method(method)
            .uri("/v1/kv/big")
            .header(header::HOST, host);
        request.body(Full::new(Bytes::new())).unwrap()
    };
    let status = async |request| api.send(request).await.status.as_u16();
    assert_eq!(
        status(request(Method::GET, "node1.example:9640")).await,
        200,
        "reading needs no token"
    );
    assert_eq!(status(request(Method::GET, "rebound.example")).await, 403);
    for method in [Method::PUT, Method::DELETE] {
        assert_eq!(status(request(method, "localhost")).await, 401);
    }
    assert_eq!(status(request(Method::PATCH, "localhost")).await, 405);
}

#[tokio::test]
async fn the_status_is_followed_as_events_until_the_node_has_stopped() {
    let api = Api::start(None).await;
    let request = Request::get("/v1/status").header(header::HOST, "localhost");
    let request = request.header(header::ACCEPT, "text/event-stream");
    let response = api
        .service
        .handle(request.body(Full::new(Bytes::new())).unwrap())
        .await;
    assert_eq!(response.headers()[header::CONTENT_TYPE], "text/event-stream");
    let mut body = response.into_body();
    let first = frame(&mut body).await;
    assert!(
        first.starts_with("event: status\ndata: {") && first.contains("\"role\":\"leader\""),
        "{first}"
    );
    let written = revision(&api.ask(Method::PUT, "/v1/kv/a", "v").await);
    let commit = api.cluster.status().commit_index;
    // Events are at least 100 ms apart, so the index may be higher by then.
    let shown = |text: &str| {
        let (_, rest) = text.split_once("\"commit_index\":").unwrap();
        let digits = rest.split(|char: char| !char.is_ascii_digit()).next();
        digits.and_then(|digits| digits.parse::<u64>().ok())
    };
    assert!(written > 0 && shown(&first) < Some(commit));
    let mut next = first;
    while shown(&next) < Some(commit) {
        next = frame(&mut body).await;
    }
    let ((), _) = tokio::join!(
        async {
            while let Some(Ok(frame)) = body.frame().await {
                next = String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap();
            }
        },
        api.cluster.shutdown()
    );
    assert!(next.contains("\"phase\":\"stopped\""), "{next}");
}

#[tokio::test]
async fn by_default_only_probes_and_metrics_need_no_credential() {
    let api = Api::start_with(None, |_| {}).await;
    let document: serde_json::Value = api.get("/v1/openapi.json").await;
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() > 40, "{}", paths.len());
    let mut served = Vec::new();
    for (path, methods) in paths {
        let segments = path
            .split('/')
            .map(|part| if part.starts_with('{') { "1" } else { part });
        let uri = segments.collect::<Vec<_>>().join("/");
        for method in methods
            .as_object()
            .unwrap()
            .keys()
            .filter(|key| *key != "parameters")
        {
            let request = Request::builder().method(&*method.to_uppercase()).uri(&uri);
            let request = request
                .header(header::HOST, "localhost")
                .body(Full::<Bytes>::default());
            if api.service.handle(request.unwrap()).await.status() != StatusCode::UNAUTHORIZED {
                served.push(uri.clone());
            }
        }
    }
    served.sort();
    assert_eq!(
        served.join(" "),
        "/ /livez /livez/1 /metrics /readyz /readyz/1 /v1/openapi.json"
    );
}
