//! Holders and waiters, shared and counted locks, published values, and the keys that go with them.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{Api, coordination::Caller};

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn programs_see_and_share_locks() {
    let api = Api::start(None).await;
    let finalized = async {
        while !api.cluster.has_feature_level(10).await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LIMIT, finalized).await.unwrap();
    let admin = Caller(&api, api.token.reveal());
    let leases = [admin.lease().await, admin.lease().await, admin.lease().await];
    Box::pin(shared(admin, &leases)).await;
    Box::pin(counted(admin, &leases)).await;
    Box::pin(values(admin, &leases)).await;
    Box::pin(listings(admin, &leases)).await;
    Box::pin(keys(admin, &leases[0])).await;
    Box::pin(few_keys(admin)).await;
}

async fn few_keys(admin: Caller<'_>) {
    let grants = json!({ "name": "few", "role": "client", "write": ["w/", "rivven/locks/own"] });
    let token = admin.ok("POST /v1/tokens", grants).await;
    let few = Caller(admin.0, token["token"].as_str().unwrap());
    let count = |prefix: &str| json!({ "compare": [{ "key": prefix, "prefix_count": 0 }] });
    few.ok("POST /v1/txn", count("w/")).await;
    few.refused("POST /v1/txn", count("w"), "403 key-not-granted")
        .await;
    for request in [
        "GET /v1/locks",
        "GET /v1/elections?prefix=own",
        "GET /v1/watch?key=k",
    ] {
        few.refused(request, "", "403 key-not-granted").await;
    }
}

/// Leases of the holders of the lock `name`, and those of its waiters.
async fn queue(admin: Caller<'_>, name: &str) -> Value {
    let lock = admin.ok(&format!("GET /v1/locks/{name}"), "").await;
    let leases = |list: &str| -> Value {
        let entries = lock[list].as_array().unwrap().iter();
        entries.map(|entry| entry["lease"].clone()).collect()
    };
    json!([leases("holders"), leases("waiters")])
}

async fn shared(admin: Caller<'_>, [ann, bob, eve]: &[Value; 3]) {
    let take = |lease: &Value, rest: &str| format!("POST /v1/locks/s?lease={lease}{rest}");
    let release = |lease: &Value| format!("DELETE /v1/locks/s?lease={lease}");
    let first = admin.ok(&take(ann, "&shared=true"), "host-a").await;
    assert!(admin.ok(&take(bob, "&shared=true"), "").await["token"].is_u64());
    assert_eq!(admin.ok(&take(ann, "&shared=true"), "").await, first);
    admin.refused(&take(ann, ""), "", "400 bad-parameter").await;
    admin.refused(&take(eve, ""), "", "409 lock-held").await;
    admin.refused(&release(eve), "", "409 lock-not-held").await;
    assert!(admin.ok(&take(eve, "&stay=true"), "").await["token"].is_null());
    assert_eq!(queue(admin, "s").await, json!([[ann, bob], [eve]]));
    let holder = json!({
        "key": first["key"], "token": first["token"], "value_base64": "aG9zdC1h", "lease": ann, "max_holders": null,
    });
    assert_eq!(admin.ok("GET /v1/locks/s", "").await["holders"][0], holder);

    admin.ok(&release(ann), "").await;
    admin.refused(&release(ann), "", "409 lock-not-held").await;
    // A reader does not overtake a waiting writer.
    admin
        .refused(&take(ann, "&shared=true"), "", "409 lock-held")
        .await;
    admin.ok(&release(bob), "").await;
    assert_eq!(queue(admin, "s").await, json!([[eve], []]));
}

async fn counted(admin: Caller<'_>, [ann, bob, _]: &[Value; 3]) {
    let take = |lease: &Value, rest: &str| format!("POST /v1/locks/c?lease={lease}&count=2{rest}");
    let lock = admin.0.cluster.lock("c").counted(2).with_ttl(10 * LIMIT);
    let guard = lock.lock().await.unwrap();
    assert!(admin.ok(&take(ann, ""), "").await["token"].is_u64());
    admin
        .refused(&take(bob, "&wait_ms=50"), "", "409 lock-held")
        .await;
    assert_eq!(queue(admin, "c").await[1], json!([]));

    // Any holder makes room, and not only the one before the waiter.
    let unlock = async {
        while queue(admin, "c").await[1] != json!([bob]) {
            sleep(Duration::from_millis(20)).await;
        }
        guard.unlock().await.unwrap();
    };
    let waits = take(bob, "&wait_ms=60000");
    let (held, ()) = tokio::join!(Box::pin(admin.ok(&waits, "")), Box::pin(unlock));
    assert!(held["token"].is_u64());
    assert_eq!(queue(admin, "c").await, json!([[ann, bob], []]));
    assert!(lock.try_lock().await.unwrap().is_none());
}

async fn values(admin: Caller<'_>, [ann, bob, _]: &[Value; 3]) {
    let campaign = format!("POST /v1/elections/e?lease={ann}");
    let won = admin.ok(&campaign, "old").await;
    for body in ["new", ""] {
        assert_eq!(admin.ok(&campaign, body).await, won);
        let leader = json!({ "token": won["token"], "value_base64": "bmV3" });
        assert_eq!(admin.ok("GET /v1/elections/e", "").await, leader);
    }
    let resign = format!("DELETE /v1/elections/e?lease={bob}");
    admin.refused(&resign, "", "409 lock-not-held").await;
    let listed = admin.ok("GET /v1/elections", "").await;
    assert_eq!(listed["elections"][0]["holders"][0]["lease"], *ann);
}

async fn listings(admin: Caller<'_>, [ann, bob, _]: &[Value; 3]) {
    let after_ann = format!("leases?start_after={ann}&limit=1");
    for (request, list, field, expected, more) in [
        ("locks?limit=1", "locks", "name", json!(["c"]), true),
        ("locks?start_after=c", "locks", "name", json!(["s"]), false),
        ("locks?prefix=c", "locks", "name", json!(["c"]), false),
        ("leases?limit=2", "leases", "lease", json!([ann, bob]), true),
        (after_ann.as_str(), "leases", "lease", json!([bob]), true),
    ] {
        let page = admin.ok(&format!("GET /v1/{request}"), "").await;
        let entries = page[list].as_array().unwrap().iter();
        let found: Value = entries.map(|entry| entry[field].clone()).collect();
        assert_eq!((found, &page["more"]), (expected, &json!(more)), "{request}");
    }
}

async fn keys(admin: Caller<'_>, lease: &Value) {
    let holds = async |condition: Value| {
        let done = admin.ok("POST /v1/txn", json!({ "compare": [condition] })).await;
        done["succeeded"] == true
    };
    let first = admin.ok(&format!("PUT /v1/kv/k/1?lease={lease}"), "a").await;
    admin.ok("PUT /v1/kv/k/1?keep_lease=true", "b").await;
    let put = json!({ "put": { "key": "k/1", "value": "c", "keep_lease": true } });
    admin.ok("POST /v1/txn", json!({ "then": [put] })).await;
    assert!(holds(json!({ "key": "k/1", "lease": lease })).await);
    admin.ok("PUT /v1/kv/k/10", "d").await;
    assert!(!holds(json!({ "key": "k/10", "lease": lease })).await);
    assert!(holds(json!({ "key": "k/", "prefix_count": 2 })).await);
    assert!(!holds(json!({ "key": "k/", "prefix_count": 0 })).await);

    let bare = admin.ok("GET /v1/kv?prefix=k/&keys_only=true", "").await["entries"].take();
    assert_eq!(
        (&bare[1]["key"], &bare[1]["value_base64"]),
        (&json!("k/10"), &json!(""))
    );
    let poll = format!(
        "GET /v1/changes?key=k/1&wait_ms=60000&from_revision={}",
        first["revision"]
    );
    assert_eq!(
        admin.ok(&poll, "").await["revisions"].as_array().unwrap().len(),
        3
    );

    for (request, deleted) in [("k/1", 1), ("k/1", 0), ("k/1?if_revision=0", 0)] {
        let done = admin.ok(&format!("DELETE /v1/kv/{request}"), "").await;
        assert_eq!(done["deleted"], deleted, "{request}");
    }
}
