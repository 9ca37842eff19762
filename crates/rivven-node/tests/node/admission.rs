//! Guards of every route of the HTTP API, on a node with records that may use 256 MiB.
//!
//! The routes come from the node's OpenAPI document, so a new one is tested without a line here.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    thread,
    time::Duration,
};

use anyhow::ensure;
use futures_util::future::try_join_all;
use rivven_cluster::keys::{KeyRange, WatchFrom};
use rivven_log::{LogClient, NewRecord};
use rivven_node::harness::Harness;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::{net::TcpSocket, time::Instant};

use crate::support::{LIMIT, connect, options, prints, program, set_ulimit, until};

const MIB: usize = 1 << 20;

/// Number of callers that stall at once.
const CALLERS: usize = 500;

/// Operation of the OpenAPI document.
#[derive(Debug)]
struct Route {
    /// Method and target. Each name in it is `t`, and each number 1.
    request: String,
    is_open: bool,
    is_service: bool,
    takes_json: bool,
    /// Whether the answer can be a stream of events.
    is_stream: bool,
}

impl Route {
    fn new(method: &str, path: &str, operation: &Value) -> Self {
        let mut path = path.to_owned();
        let mut query = Vec::new();
        for parameter in operation["parameters"].as_array().unwrap() {
            let name = parameter["name"].as_str().unwrap();
            let value = if parameter["schema"]["type"] == "integer" {
                "1"
            } else {
                "t"
            };
            match parameter["in"].as_str().unwrap() {
                "path" => path = path.replace(&format!("{{{name}}}"), value),
                "query" if parameter["required"] == true => query.push(format!("{name}={value}")),
                _ => {}
            }
        }
        Self {
            request: format!("{} {path}?{}", method.to_uppercase(), query.join("&")),
            is_open: operation["security"] == json!([]),
            is_service: operation["x-rivven-service"] == true,
            takes_json: operation["requestBody"]["content"]["application/json"].is_object(),
            is_stream: operation["responses"]["200"]["content"]["text/event-stream"].is_object(),
        }
    }

    fn is_read(&self) -> bool {
        self.request.starts_with("GET ")
    }
}

/// Node whose key `t` has 1 MB of zeros, as has the record in partition 1 of its topic `t`.
struct Node {
    harness: Harness,
    address: SocketAddr,
    /// Token with all permissions.
    admin: String,
}

impl Node {
    async fn start() -> Self {
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        setrlimit(Resource::Nofile, files).unwrap();
        let mut harness = Harness::prepare(options(1)).unwrap();
        // A node uses half of this limit, which counts unused addresses too.
        set_ulimit(&mut harness, "-d 524288").await;
        harness
            .configure(1, |config| {
                config.records.enabled = Some(true);
                Ok(())
            })
            .unwrap();
        harness.start_all().unwrap();
        harness.wait_ready(&[1], LIMIT).await.unwrap();
        let spec = harness.node(1).unwrap().spec();
        let node = Self {
            address: spec.admin,
            admin: fs::read_to_string(spec.data_dir.join("admin.token")).unwrap(),
            harness,
        };
        let topic = json!({"name": "t", "partitions": 2, "replication_factor": 1, "settings": {"retention-time": "7d"}});
        until("the level is finalised", async || {
            let (status, body) = node.send(&node.admin, "POST /v1/topics", topic.to_string().as_bytes());
            ensure!(status == 200, body);
            Ok(())
        })
        .await;
        node.ok(&node.admin, "PUT /v1/kv/t", &vec![0; 1_000_000]);
        node.append(1, [NewRecord::new(vec![0; 1_000_000])]).await;
        node
    }

    async fn append(&self, partition: u32, records: impl IntoIterator<Item = NewRecord>) {
        let name = format!("producer-{partition}");
        let client = connect(&self.harness, &name).await;
        let log = LogClient::from(&client).partition("t", partition).await.unwrap();
        log.append_all(records).await.unwrap();
    }

    fn command(&self, words: &str) -> String {
        let mut command = program(words.split(' '));
        command.arg("--admin").arg(self.address.to_string());
        prints(command.current_dir(self.harness.dir()))
    }

    fn token(&self, name: &str, rights: &str) -> String {
        self.command(&format!("token create {name} {rights} --out {name}.token"));
        fs::read_to_string(self.harness.dir().join(format!("{name}.token"))).unwrap()
    }

    fn routes(&self) -> Vec<Route> {
        let document = self.ok(&self.admin, "GET /v1/openapi.json", b"");
        let mut routes = Vec::new();
        for (path, operations) in document["paths"].as_object().unwrap() {
            for (method, operation) in operations.as_object().unwrap() {
                routes.push(Route::new(method, path, operation));
            }
        }
        assert!(routes.iter().any(|route| route.is_service));
        routes
    }

    /// Sends the head of a request with a body of `len` bytes.
    fn begin(mut stream: TcpStream, token: &str, request: &str, len: usize) -> TcpStream {
        let token = token.trim();
        let head = format!(
            "{request} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {len}\r\n\r\n"
        );
        // A node at its limit of connections may have closed this one.
        let _ = stream.write_all(head.as_bytes());
        stream
    }

    /// Status and body of the answer.
    fn send(&self, token: &str, request: &str, body: &[u8]) -> (u16, String) {
        let stream = TcpStream::connect(self.address).unwrap();
        let mut stream = Self::begin(stream, token, request, body.len());
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        // A refusal may arrive, and the connection end, before the body is written.
        let _ = stream.write_all(body);
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer
            .split_once("\r\n\r\n")
            .unwrap_or_else(|| panic!("{request}: no answer: {}", self.harness.log_tails()));
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    #[track_caller]
    fn ok(&self, token: &str, request: &str, body: &[u8]) -> Value {
        let (status, answer) = self.send(token, request, body);
        assert_eq!(status, 200, "{request}: {answer}");
        serde_json::from_str(&answer).unwrap()
    }

    #[track_caller]
    fn refuses(&self, token: &str, request: &str, body: &[u8], expected: u16) -> String {
        let (status, answer) = self.send(token, request, body);
        assert_eq!(status, expected, "{request}: {answer}");
        answer
    }

    /// Opens a connection that reads nothing, and sends all but the last byte of the largest body.
    async fn stall(&self, token: &str, route: &Route, body: &[u8]) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4 << 10).unwrap();
        // Connections are limited by source until their credential is known, so this stands for another host.
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let stream = socket.connect(self.address).await.unwrap().into_std().unwrap();
        let len = if route.is_read() { 0 } else { MIB };
        let mut stream = Self::begin(stream, token, &route.request, len);
        // The node may take only a part.
        let _ = stream.write_all(&body[..len.saturating_sub(1)]);
        stream
    }

    /// Asks for a stream of events, on a connection with a small buffer that never blocks.
    async fn follow(&self, token: &str, route: &Route) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4 << 10).unwrap();
        let mut stream = socket.connect(self.address).await.unwrap().into_std().unwrap();
        let head = format!(
            "{} HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\nAuthorization: Bearer {}\r\n\r\n",
            route.request,
            token.trim()
        );
        stream.write_all(head.as_bytes()).unwrap();
        stream
    }

    /// Highest resident memory of the node so far, without the program's file.
    fn peak_mib(&self) -> u64 {
        let pid = self.harness.node(1).unwrap().pid().unwrap();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let kib = |label: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(label));
            let line = line.unwrap_or_else(|| panic!("the node has ended: {}", self.harness.log_tails()));
            line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
        };
        kib("VmHWM:").saturating_sub(kib("RssFile:")) >> 10
    }

    /// Longest time of a put, a renewal and taking a lock, over one second.
    fn longest_pause(&self, token: &str) -> Duration {
        let lease = self.ok(token, "POST /v1/leases?ttl_ms=60000", b"")["lease"].clone();
        let requests = [
            "PUT /v1/kv/alive".to_owned(),
            format!("POST /v1/leases/{lease}"),
            format!("POST /v1/locks/job?lease={lease}"),
            format!("DELETE /v1/locks/job?lease={lease}"),
        ];
        let began = Instant::now();
        let mut longest = Duration::ZERO;
        while began.elapsed() < Duration::from_secs(1) {
            for request in &requests {
                let sent = Instant::now();
                self.ok(token, request, b"");
                longest = longest.max(sent.elapsed());
            }
        }
        longest
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_refuses_a_missing_grant_the_largest_and_the_deepest_input_and_a_used_quota() {
    let node = Node::start().await;
    let routes = node.routes();
    let stranger = node.token("stranger", "--role client --read other/");
    for route in &routes {
        if route.request == "GET /v1/members?" {
            // Every role may list the members, and nobody without a credential.
            node.ok(&stranger, &route.request, b"");
            node.refuses("wrong", &route.request, b"", 401);
        } else if !route.is_open {
            node.refuses(&stranger, &route.request, b"", 403);
        }
        if !route.is_read() {
            node.refuses(&node.admin, &route.request, &vec![b' '; MIB + 1], 413);
        }
        for opening in ["[", r#"{"records":[{},"#, r#"{"then":["#]
            .iter()
            .filter(|_| route.takes_json)
        {
            let deepest = opening.repeat(MIB / opening.len());
            node.refuses(&node.admin, &route.request, deepest.as_bytes(), 400);
        }
    }

    // The JSON of these headers uses up a hundred requests per second for 28 s.
    let headers = (0..500_000).fold(NewRecord::new(""), |record, _| record.header("", ""));
    node.append(0, [headers]).await;
    let greedy = node.token("greedy", "--role admin");
    node.command("settings set client-requests-per-second 100");
    node.command("settings set client-appends-per-second 1kB");
    let large = json!({"records": [{"value": "x".repeat(100_000), "partition": 1}]});
    node.ok(&greedy, "POST /v1/records/t", large.to_string().as_bytes());
    assert_eq!(node.send(&greedy, "GET /v1/records/t?partition=0", b"").0, 200);
    for route in routes.iter().filter(|route| route.is_service) {
        node.refuses(&greedy, &route.request, b"", 429);
    }
    node.ok(&greedy, "PUT /v1/kv/alive", b"");
    assert!(node.peak_mib() < 256, "{} MiB", node.peak_mib());
}

/// The callers are spread over all routes, and then all call each route of a service. `RIVVEN_SWEEPS` does that for
/// every route.
#[tokio::test(flavor = "multi_thread")]
async fn callers_that_stall_on_any_route_end_neither_the_node_nor_keys_and_locks() {
    let node = Node::start().await;
    let routes = node.routes();
    let greedy = node.token("greedy", "--role admin");
    let other = node.token("other", "--role client");
    println!(
        "without stalled callers: pause {:?}, {} MiB",
        node.longest_pause(&other),
        node.peak_mib()
    );
    let is_sweep = std::env::var_os("RIVVEN_SWEEPS").is_some();
    let single = routes
        .iter()
        .filter(|route| is_sweep || route.is_service || route.request.contains("/v1/kv/"));
    let mut rounds: Vec<_> = single
        .map(|route| (&*route.request, std::slice::from_ref(route)))
        .collect();
    rounds.push(("all routes", &routes));
    let body = vec![b' '; MIB];
    for (name, routes) in rounds {
        let mut stalled = Vec::new();
        for route in routes.iter().cycle().take(CALLERS) {
            stalled.push(node.stall(&greedy, route, &body).await);
        }
        let pause = node.longest_pause(&other);
        let peak = node.peak_mib();
        println!("{name}: pause {pause:?}, {peak} MiB");
        assert!(pause < Duration::from_secs(10) && peak < 256, "{name}");
        drop(stalled);
    }
}

/// Each wave of readers begins at other values, so readers that kept their values alive would need 288 MB. The readers
/// are spread over all routes with streams. `RIVVEN_SWEEPS` also gives each route all of them.
#[tokio::test(flavor = "multi_thread")]
async fn slow_and_stalled_readers_of_every_stream_stay_within_the_memory_while_a_writer_changes_it() {
    const WAVES: u8 = 12;
    const READERS_PER_WAVE: usize = 84;
    const KEYS: usize = 24;
    let node = Node::start().await;
    let mut streams = node.routes();
    streams.retain(|route| route.is_stream);
    assert!(streams.iter().any(|route| route.request.contains("/v1/watch")));
    let reader = node.token("reader", "--role admin");
    let other = node.token("other", "--role client");
    let client = connect(&node.harness, "watcher").await;
    let mut rounds = vec![("all streams", &streams[..])];
    if std::env::var_os("RIVVEN_SWEEPS").is_some() {
        rounds.extend(
            streams
                .iter()
                .map(|route| (&*route.request, std::slice::from_ref(route))),
        );
    }
    for (name, routes) in rounds {
        let mut readers = Vec::new();
        let mut watches = Vec::new();
        let mut read_bytes = 0;
        for wave in 0..WAVES {
            let value = vec![b'a' + wave; 1_000_000];
            for key in 0..KEYS {
                node.ok(&other, &format!("PUT /v1/kv/t{key}"), &value);
            }
            node.command(&format!("topic change t --set retention-time={}d", wave + 1));
            for route in routes.iter().cycle().take(READERS_PER_WAVE) {
                readers.push(node.follow(&reader, route).await);
            }
            // A client over QUIC takes the first part of its snapshot, and then no more.
            let mut watch = client
                .kv()
                .watch(KeyRange::prefix("t"), WatchFrom::Current)
                .unwrap();
            let _ = tokio::time::timeout(Duration::from_secs(1), watch.next()).await;
            watches.push(watch);
            // Every second reader goes on slowly, so that no timeout ends it.
            for slow in readers.iter_mut().step_by(2) {
                read_bytes += slow.read(&mut [0; 4 << 10]).unwrap_or_default();
            }
        }
        let pause = node.longest_pause(&other);
        let peak = node.peak_mib();
        println!("{name}: {} readers, pause {pause:?}, {peak} MiB", readers.len());
        assert!(read_bytes > 0, "{name}");
        assert!(pause < Duration::from_secs(10) && peak < 256, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_numbers_of_records_stay_within_the_memory_and_a_page_within_its_size() {
    let node = Node::start().await;
    node.append(0, (0..200_000).map(|_| NewRecord::new(""))).await;
    let empty = format!(
        r#"{{"records":[{}{{"value":""}}]}}"#,
        r#"{"value":""},"#.repeat(80_000)
    );
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| node.send(&node.admin, "GET /v1/records/t?partition=0", b""));
            scope.spawn(|| node.send(&node.admin, "POST /v1/records/t", empty.as_bytes()));
        }
    });
    assert!(node.peak_mib() < 256, "{} MiB", node.peak_mib());

    let record =
        json!({"value": "x".repeat(100_000), "headers": [{"name": "a", "value": "b"}], "partition": 1});
    let batch = json!({"records": vec![record; 9]}).to_string();
    let first = node.ok(&node.admin, "POST /v1/records/t", batch.as_bytes())["records"][0]["offset"].clone();
    let page = node.ok(
        &node.admin,
        &format!("GET /v1/records/t?partition=1&offset={first}"),
        b"",
    );
    let page: rivven_admin::internal::RecordsBody = serde_json::from_value(page).unwrap();
    assert_eq!(page.records.len(), 9, "a page has the whole batch");
    assert_eq!(page.next_offset, first.as_u64().unwrap() + 9);
    assert_eq!(page.records[1].headers[0].value.as_deref(), Some("b"));
    a_page_shows_records_as_they_were_sent(&node);
}

fn a_page_shows_records_as_they_were_sent(node: &Node) {
    let headers = json!([{"name": "\"", "value": ""}, {"name": "b", "value_base64": "/w=="}]);
    let sent = json!([
        {"partition": 1, "key": "é", "value": format!("{}\\\n", "x".repeat(300)), "producer_time_ms": 7},
        {"partition": 1, "key_base64": "/w==", "value_base64": "/v8=", "headers": headers},
        {"partition": 1, "key": "", "is_tombstone": true},
    ]);
    let batch = json!({"records": sent}).to_string();
    let first = node.ok(&node.admin, "POST /v1/records/t", batch.as_bytes())["records"][0]["offset"].clone();
    let read = format!("GET /v1/records/t?partition=1&offset={first}");
    let mut records = node.ok(&node.admin, &read, b"")["records"].take();
    for record in records.as_array_mut().unwrap() {
        for added in ["offset", "epoch", "time_ms"] {
            assert!(record.as_object_mut().unwrap().remove(added).unwrap().is_u64());
        }
    }
    assert_eq!(records, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_has_the_rights_of_its_caller_and_a_stray_key_fails_only_its_group() {
    let node = Node::start().await;
    let blind = node.token("blind", "--role client --write rivven/groups/shop-");
    let refusal = node.refuses(&blind, "POST /v1/groups/shop-1?topic=t&to=latest", b"", 403);
    assert!(refusal.contains("rivven/topics/t/"), "{refusal}");

    let shop = node.token(
        "shop",
        "--role client --write rivven/groups/shop- --read rivven/topics/t/",
    );
    node.command("settings set client-keys 3");
    node.ok(&shop, "POST /v1/groups/shop-1?topic=t&to=latest", b"");
    let refusal = node.refuses(&shop, "POST /v1/groups/shop-2?topic=t&to=latest", b"", 409);
    assert!(refusal.contains("key-quota"), "{refusal}");

    for stray in ["offsets/note", "members/note"] {
        // A coordinator that starts meanwhile deletes an unreadable member, but not this key.
        node.ok(&node.admin, "PUT /v1/kv/rivven/groups/shop-0/other", b"");
        until("the list names the stray key", async || {
            node.ok(&shop, &format!("PUT /v1/kv/rivven/groups/shop-0/{stray}"), b"7");
            let list = node.command("group list");
            assert!(list.contains("shop-1"), "{list}");
            anyhow::ensure!(list.contains(&format!("shop-0/{stray}")), "{list}");
            Ok(())
        })
        .await;
        node.command("group delete shop-0");
        assert!(!node.command("group list").contains("shop-0"));
    }

    // The route alone decides, whichever node leads the partition.
    let trimmer = node.token("trimmer", "--role client --write rivven/deleted-records/t/");
    node.ok(&trimmer, "DELETE /v1/records/t?partition=1&before=1", b"");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_journal_of_many_partitions_follows_the_memory_of_the_node() {
    let node = Node::start().await;
    node.command("topic create wide --partitions 200 --replication-factor 1");
    let client = connect(&node.harness, "wide").await;
    let logs = LogClient::from(&client)
        .with_timeout(LIMIT)
        .partitions("wide")
        .await
        .unwrap();
    let before = node.peak_mib();
    // 128 MB, of which no partition gets enough to be flushed for its own size.
    for _ in 0..20 {
        let appends = logs.iter().map(|log| log.append(vec![7; 32_000]));
        try_join_all(appends).await.unwrap();
    }
    let added = node.peak_mib().saturating_sub(before);
    println!("the appends have added {added} MiB");
    assert!(added < 90, "the appends have added {added} MiB");
}
