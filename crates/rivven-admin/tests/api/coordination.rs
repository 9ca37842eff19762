//! Transactions, leases, locks, elections and watches of assignments, with their permissions and audit entries.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, header};
use rivven_cluster::{TopicSpec, configuration::AuditTarget, topics::TopicChange};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::Api;

const LIMIT: Duration = Duration::from_secs(60);

/// Sender of requests.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a>(pub(super) &'a Api, pub(super) &'a str);

impl Caller<'_> {
    fn request(self, request: &str, body: String) -> Request<Full<Bytes>> {
        let (method, path) = request.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path);
        let request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.1));
        request
            .header(header::HOST, "localhost")
            .body(body.into())
            .unwrap()
    }

    async fn send(self, request: &str, body: String) -> (u16, Value) {
        let answer = Box::pin(self.0.send(self.request(request, body))).await;
        (
            answer.status.as_u16(),
            serde_json::from_slice(&answer.body).unwrap(),
        )
    }

    pub(super) async fn ok(self, request: &str, body: impl ToString) -> Value {
        let (status, answer) = self.send(request, body.to_string()).await;
        assert_eq!(status, 200, "{request}: {answer}");
        answer
    }

    /// Asserts a refusal such as `409 lock-held`.
    pub(super) async fn refused(self, request: &str, body: impl ToString, expected: &str) {
        let (status, answer) = self.send(request, body.to_string()).await;
        let found = format!("{status} {}", answer["code"].as_str().unwrap_or_default());
        assert_eq!(found, expected, "{request} {}: {answer}", body.to_string());
    }

    pub(super) async fn lease(self) -> Value {
        self.ok("POST /v1/leases?ttl_ms=600000", "").await["lease"].take()
    }

    /// Function that returns the name and data of the next event.
    async fn watch(self, path: &str) -> impl AsyncFnMut() -> (String, Value) + use<> {
        let mut request = self.request(&format!("GET {path}"), String::new());
        request
            .headers_mut()
            .insert(header::ACCEPT, "text/event-stream".parse().unwrap());
        let mut body = self.0.service.handle(request).await.into_body();
        let mut text = String::new();
        async move || loop {
            let Some((event, rest)) = text.split_once("\n\n") else {
                let frame = timeout(LIMIT, body.frame()).await.unwrap().unwrap().unwrap();
                text += std::str::from_utf8(frame.data_ref().unwrap()).unwrap();
                continue;
            };
            let event = event
                .strip_prefix("event: ")
                .and_then(|event| event.split_once("\ndata: "));
            let event = event.map(|(name, data)| (name.to_owned(), serde_json::from_str(data).unwrap()));
            text = rest.to_owned();
            if let Some(event) = event {
                return event;
            }
        }
    }
}

#[tokio::test]
async fn programs_coordinate_through_http() {
    let api = Api::start_with(None, |config| {
        (config.audit.target, config.audit.keys) = (Some(AuditTarget::File), Some(true));
    })
    .await;
    let token = api.token.reveal().to_string();
    let admin = Caller(&api, &token);
    transactions(admin).await;
    invalid_transactions(admin).await;
    waiting_is_no_remedy_for_invalid_requests(admin).await;
    leases(admin).await;
    locks(admin).await;
    elections(admin).await;
    few_keys(admin).await;
    audit(admin).await;
    assignments(admin).await;
}

#[tokio::test]
async fn every_kind_of_answer_counts_against_the_rate_of_its_client() {
    let api = Api::start_with(None, |_| {}).await;
    let token = api.token.reveal().to_string();
    let admin = Caller(&api, &token);
    admin.ok("PUT /v1/kv/big", "x".repeat(1 << 20)).await;
    let mut tokens = Vec::new();
    for name in ["key", "listing", "txn", "watch"] {
        let created = admin
            .ok("POST /v1/tokens", json!({ "name": name, "role": "client" }))
            .await;
        tokens.push(created["token"].as_str().unwrap().to_owned());
    }
    // The value counts as 256 requests, of which a client may send 100 at once.
    let wait = Duration::from_millis(1_500);
    let settings = json!({ "settings": { "client-requests-per-second": "100" } });
    admin.ok("PATCH /v1/settings", settings).await;
    let txn = json!({ "then": [{ "get": { "key": "big" } }] }).to_string();
    let requests = [
        ("GET /v1/kv/big", ""),
        ("GET /v1/kv?prefix=big", ""),
        ("POST /v1/txn", &txn),
    ];
    for (token, (request, body)) in tokens.iter().zip(requests) {
        let caller = Caller(&api, token);
        let began = Instant::now();
        let answer = api.send(caller.request(request, body.to_owned())).await;
        assert!(answer.body.len() >= 1 << 20, "{request}");
        caller.refused("GET /v1/kv/none", "", "404 key-not-found").await;
        assert!(began.elapsed() >= wait, "{request}");
    }
    let began = Instant::now();
    let mut next = Caller(&api, &tokens[3]).watch("/v1/watch?prefix=big").await;
    assert!(next().await.0.starts_with("snapshot"));
    admin.ok("PUT /v1/kv/big", "small").await;
    assert!(next().await.0.starts_with("changes"));
    assert!(began.elapsed() >= wait, "a watch pauses");
}

async fn transactions(admin: Caller<'_>) {
    let txn = json!({
        "compare": [{ "key": "t/1", "exists": false }],
        "then": [{ "put": { "key": "t/1", "value": "secret" } }, { "put": { "key": "t/2", "value_base64": "/w==" } }],
        "otherwise": [{ "get": { "prefix": "t/", "limit": 1 } }, { "delete": { "key": "t/3" } }],
    });
    let session = admin.ok("POST /v1/sessions", "").await["session"].take();
    let once = format!("POST /v1/txn?session={session}&seq=1");
    let first = admin.ok(&once, &txn).await;
    assert_eq!(
        (&first["succeeded"], &first["results"]),
        (&json!(true), &json!([{}, {}]))
    );
    assert_eq!(admin.ok(&once, &txn).await, first);
    let second = admin.ok("POST /v1/txn", &txn).await;
    assert_eq!(
        (&second["succeeded"], &second["results"][0]["more"]),
        (&json!(false), &json!(true))
    );
    assert_eq!(second["results"][0]["entries"][0]["value_base64"], "c2VjcmV0");
    for (compare, holds) in [
        (json!({ "key": "t/1", "value": "secret" }), true),
        (
            json!({ "key": "t/2", "value_base64": "/w==", "is": "not-equal" }),
            false,
        ),
        (json!({ "key": "t/1", "version": 2, "is": "less" }), true),
        (
            json!({ "key": "t/1", "mod_revision": first["revision"], "is": "greater" }),
            false,
        ),
        (
            json!({ "key": "t/1", "create_revision": first["revision"] }),
            true,
        ),
    ] {
        let done = admin.ok("POST /v1/txn", json!({ "compare": [compare] })).await;
        assert_eq!(done["succeeded"], holds, "{compare}");
    }
    admin.ok("PUT /v1/kv/t", "stays").await;
    let deleted = admin.ok("DELETE /v1/kv?prefix=t/", "").await;
    assert_eq!(
        (&deleted["deleted"], &deleted["more"]),
        (&json!(2), &json!(false))
    );
    assert_eq!(
        admin.ok("GET /v1/kv?prefix=t", "").await["entries"][0]["key"],
        "t"
    );
}

async fn invalid_transactions(admin: Caller<'_>) {
    for txn in [
        json!({ "if": [] }),
        json!({ "compare": [{ "key": "a" }] }),
        json!({ "compare": [{ "key": "a", "version": 1, "value": "" }] }),
        json!({ "compare": [{ "key": "a", "exists": true, "is": "not-equal" }] }),
        json!({ "then": [{}] }),
        json!({ "then": [{ "put": { "key": "a" } }] }),
        json!({ "then": [{ "put": { "key": "a", "value_base64": "*" } }] }),
        json!({ "then": [{ "put": { "key": "a", "value": "", "lease": 1, "ttl_ms": 5000 } }] }),
        json!({ "otherwise": [{ "delete": { "prefix": "" } }] }),
        json!({ "otherwise": [{ "get": { "key": "a", "prefix": "a" } }] }),
    ] {
        admin.refused("POST /v1/txn", txn, "400 bad-json").await;
    }
    let long = json!({ "then": vec![json!({ "get": { "key": "a" } }); 129] });
    admin
        .refused("POST /v1/txn", &long, "400 operations-out-of-range")
        .await;
    let raised = [("transaction-operations".into(), Some("129".into()))].into();
    admin.0.cluster.partitions().configure(raised).await.unwrap();
    assert_eq!(
        admin.ok("POST /v1/txn", long).await["results"]
            .as_array()
            .unwrap()
            .len(),
        129
    );
    for request in [
        "DELETE /v1/kv",
        "DELETE /v1/kv?prefix=",
        "PUT /v1/kv/a?lease=1&ttl_ms=5000",
    ] {
        admin.refused(request, "", "400 bad-parameter").await;
    }
}

async fn waiting_is_no_remedy_for_invalid_requests(admin: Caller<'_>) {
    for request in ["POST /v1/features/own?level=0", "POST /v1/members/4?force="] {
        let (status, answer) = admin.send(request, String::new()).await;
        assert!(
            status == 400 && !answer.to_string().contains("wait"),
            "{request}: {status} {answer}"
        );
    }
}

async fn leases(admin: Caller<'_>) {
    let lease = admin.lease().await;
    admin.ok(&format!("PUT /v1/kv/leased?lease={lease}"), "").await;
    admin.ok(&format!("POST /v1/leases/{lease}"), "").await;
    let state = admin.ok(&format!("GET /v1/leases/{lease}"), "").await;
    let remaining = &state["remaining_ms"];
    assert!(
        remaining.as_u64().is_some_and(|ms| (1..=600_000).contains(&ms)),
        "{state}"
    );
    let expected = json!({
        "lease": lease, "ttl_ms": 600_000, "remaining_ms": remaining, "keys": 1, "key_names": ["leased"], "more": false,
    });
    assert_eq!(state, expected);
    admin.ok(&format!("DELETE /v1/leases/{lease}"), "").await;
    admin.refused("GET /v1/kv/leased", "", "404 key-not-found").await;
    for request in [
        "GET /v1/leases/",
        "POST /v1/leases/",
        "DELETE /v1/leases/",
        "POST /v1/locks/a?lease=",
    ] {
        admin
            .refused(&format!("{request}{lease}"), "", "404 lease-not-found")
            .await;
    }
    admin
        .refused("POST /v1/leases?ttl_ms=1", "", "400 ttl-out-of-range")
        .await;
}

async fn locks(admin: Caller<'_>) {
    let first = admin.lease().await;
    let second = admin.lease().await;
    let third = admin.lease().await;
    let acquire = |lease: &Value, rest: &str| format!("POST /v1/locks/a/b?lease={lease}{rest}");
    admin
        .refused("POST /v1/locks/a,b?lease=1", "", "400 invalid-lock-name")
        .await;
    let lock = admin.0.cluster.lock("a/b").with_ttl(10 * LIMIT);
    let guard = lock.lock().await.unwrap();
    assert_eq!(admin.ok("GET /v1/locks/a/b", "").await["token"], guard.token());

    // The first leaves the queue, the second stays, and the third loses its lease while it waits.
    admin
        .refused(&acquire(&first, "&wait_ms=50"), "", "409 lock-held")
        .await;
    assert_eq!(
        admin.ok(&acquire(&second, "&stay=true"), "").await["token"],
        Value::Null
    );
    let waits = acquire(&second, "&wait_ms=60000");
    let loses = acquire(&third, "&wait_ms=60000");
    let others = async {
        while admin.ok(&format!("GET /v1/leases/{third}"), "").await["keys"] == 0 {}
        admin.ok(&format!("DELETE /v1/leases/{third}"), "").await;
        let token = guard.token();
        guard.unlock().await.unwrap();
        token
    };
    let holds = async {
        let held = admin.ok(&waits, "").await;
        assert_eq!(
            admin.ok(&acquire(&second, ""), "").await,
            held,
            "it can be repeated"
        );
        assert!(lock.try_lock().await.unwrap().is_none());
        let fenced = json!({ "compare": [{ "key": held["key"], "create_revision": held["token"] }] });
        assert_eq!(admin.ok("POST /v1/txn", &fenced).await["succeeded"], true);
        admin
            .ok(&format!("DELETE /v1/locks/a/b?lease={second}"), "")
            .await;
        assert_eq!(admin.ok("POST /v1/txn", &fenced).await["succeeded"], false);
        held["token"].as_u64().unwrap()
    };
    let lost = admin.refused(&loses, "", "409 lock-lost");
    let (earlier, token, ()) = tokio::join!(Box::pin(others), Box::pin(holds), Box::pin(lost));
    assert!(earlier < token);
    assert_eq!(admin.ok("GET /v1/locks/a/b", "").await["token"], Value::Null);
}

async fn elections(admin: Caller<'_>) {
    let mut next = admin.watch("/v1/elections/e").await;
    let lease = admin.lease().await;
    let nobody = (
        "leader".to_owned(),
        json!({ "token": null, "value_base64": null }),
    );
    assert_eq!(next().await, nobody);
    let won = admin
        .ok(&format!("POST /v1/elections/e?lease={lease}"), "secret")
        .await;
    let leader = json!({ "token": won["token"], "value_base64": "c2VjcmV0" });
    assert_eq!(next().await.1, leader);
    assert_eq!(admin.ok("GET /v1/elections/e", "").await, leader);
    let seen = admin.0.cluster.election("e").leader().await.unwrap().unwrap();
    assert_eq!(
        (seen.value, json!(seen.token)),
        ("secret".into(), won["token"].clone())
    );
    admin
        .ok(&format!("DELETE /v1/elections/e?lease={lease}"), "")
        .await;
    assert_eq!(next().await, nobody);
}

async fn few_keys(admin: Caller<'_>) {
    let grants =
        json!({ "name": "few", "role": "client", "read": ["r/"], "write": ["w/", "rivven/locks/own"] });
    let token = admin.ok("POST /v1/tokens", grants).await;
    let few = Caller(admin.0, token["token"].as_str().unwrap());
    let allowed = json!({
        "compare": [{ "key": "r/1", "exists": false }],
        "then": [{ "put": { "key": "w/1", "value": "" } }, { "get": { "prefix": "r/" } }],
    });
    few.ok("POST /v1/txn", allowed).await;
    for txn in [
        json!({ "compare": [{ "key": "t", "exists": true }] }),
        json!({ "then": [{ "get": { "prefix": "r" } }] }),
        json!({ "then": [{ "delete": { "prefix": "w" } }] }),
        json!({ "otherwise": [{ "put": { "key": "r/1", "value": "" } }] }),
    ] {
        few.refused("POST /v1/txn", txn, "403 key-not-granted").await;
    }
    let own = few.lease().await;
    let foreign = admin.lease().await;
    few.ok(&format!("POST /v1/locks/own?lease={own}"), "").await;
    few.ok(&format!("GET /v1/leases/{own}"), "").await;
    let listed = few.ok("GET /v1/leases", "").await["leases"].take();
    assert_eq!((&listed[0]["lease"], &listed[1]), (&own, &Value::Null));
    assert_eq!(
        few.ok("GET /v1/locks?prefix=own", "").await["locks"][0]["name"],
        "own"
    );
    assert_eq!(few.ok("GET /v1/members", "").await["members"][0]["node_id"], 1);
    for request in [
        "DELETE /v1/kv?prefix=r/",
        "GET /v1/locks/a",
        "POST /v1/elections/own?lease=1",
        "DELETE /v1/locks/a?lease=1",
    ] {
        few.refused(request, "", "403 key-not-granted").await;
    }
    for request in [
        "POST /v1/leases/",
        "GET /v1/leases/",
        "DELETE /v1/leases/",
        "PUT /v1/kv/w/2?lease=",
        "POST /v1/locks/own?lease=",
    ] {
        few.refused(&format!("{request}{foreign}"), "", "403 lease-not-owned")
            .await;
    }
    admin
        .ok(
            "PATCH /v1/settings",
            json!({ "settings": { "client-leases": "1", "client-keys": "2" } }),
        )
        .await;
    few.refused("POST /v1/leases", "", "409 lease-quota").await;
    let third = json!({ "then": [{ "put": { "key": "w/3", "value": "" } }] });
    few.refused("POST /v1/txn", third, "409 key-quota").await;
    few.refused(&format!("POST /v1/locks/own2?lease={own}"), "", "409 key-quota")
        .await;
    few.ok(&format!("DELETE /v1/leases/{own}"), "").await;
    Caller(admin.0, "")
        .refused("POST /v1/txn", "{}", "401 wrong-token")
        .await;
}

async fn audit(admin: Caller<'_>) {
    admin.0.cluster.audit().flush().await;
    let log = std::fs::read_to_string(admin.0.rig.data_dir(1).join("audit.log")).unwrap();
    assert!(!log.contains("secret"), "{log}");
    let entries = log.lines().map(|line| {
        let entry: Value = serde_json::from_str(line).unwrap();
        let words =
            ["who", "outcome", "action", "object"].map(|field| entry[field].as_str().unwrap_or_default());
        words.join(" ")
    });
    let entries: Vec<_> = entries.collect();
    for (start, count) in [
        ("admin.token done key.put t/2", 2),
        ("admin.token done key.delete t/3", 1),
        ("admin.token done key.delete-range t/ to t0", 1),
        ("admin.token done key.put rivven/elections/e@", 1),
        ("admin.token done lease.grant 1", 1),
        ("admin.token done lease.renew", 0),
        ("token/few denied lease.renew", 1),
        ("token/few denied key.txn", 2),
        ("token/few denied key.put r/1", 1),
    ] {
        let found = entries.iter().filter(|entry| entry.starts_with(start));
        assert_eq!(found.count(), count, "{start}: {entries:#?}");
    }
}

async fn assignments(admin: Caller<'_>) {
    let partitions = admin.0.cluster.partitions();
    let spec = |count| TopicSpec::new(count).replication_factor(1);
    partitions.create_topic("old", spec(300)).await.unwrap();
    let mut all = admin.watch("/v1/assignments").await;
    let mut one = admin.watch("/v1/topics/new").await;
    let shape = |(name, data): (String, Value)| {
        let listed = data["partitions"].as_array().unwrap();
        let first = listed.first().map_or(&Value::Null, |first| &first["partition"]);
        format!(
            "{name} {} from {first}, deleted {}, more {}",
            listed.len(),
            data["deleted"],
            data["more"]
        )
    };
    assert_eq!(shape(all().await), "snapshot 256 from 0, deleted [], more true");
    assert_eq!(shape(all().await), "snapshot 44 from 256, deleted [], more false");
    assert_eq!(shape(one().await), "snapshot 0 from null, deleted [], more false");

    partitions.delete_topic("old").await.unwrap();
    assert_eq!(
        shape(all().await),
        r#"changes 0 from null, deleted ["old"], more false"#
    );
    partitions.create_topic("new", spec(2)).await.unwrap();
    assert_eq!(shape(one().await), "changes 2 from 0, deleted [], more false");
    let grow = TopicChange {
        partitions: Some(3),
        ..TopicChange::default()
    };
    partitions.change_topic("new", grow).await.unwrap();
    assert_eq!(shape(one().await), "changes 1 from 2, deleted [], more false");
    partitions.delete_topic("new").await.unwrap();
    partitions.create_topic("new", spec(1)).await.unwrap();
    assert_eq!(
        shape(one().await),
        r#"changes 1 from 0, deleted ["new"], more false"#
    );

    admin.0.cluster.kill().await;
    assert_eq!(one().await.0, "end");
}
