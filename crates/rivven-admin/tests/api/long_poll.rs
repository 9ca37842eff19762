//! Long polls of keys and elections.

use std::{pin::pin, time::Duration};

use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Api, coordination::Caller};

/// Asserts that `poll`, which may wait for a minute, ends after `change` and not before.
async fn woken<T>(poll: impl Future<Output = T>, change: impl Future) -> T {
    let mut poll = pin!(poll);
    assert!(timeout(Duration::from_millis(200), &mut poll).await.is_err());
    let (answer, _) = tokio::join!(timeout(Duration::from_secs(45), poll), change);
    answer.unwrap()
}

fn changes(from: &Value, wait_ms: u32) -> String {
    format!("GET /v1/changes?prefix=a/&from_revision={from}&wait_ms={wait_ms}")
}

#[tokio::test]
async fn polls_deliver_each_change_once() {
    let api = Api::start(None).await;
    let token = api.token.reveal().to_string();
    let admin = Caller(&api, &token);
    let first = admin.ok("PUT /v1/kv/a/1", "x".repeat(100_000)).await;
    admin.ok("PUT /v1/kv/a/2", "").await;
    admin.ok("DELETE /v1/kv?prefix=a/", "").await;
    let past = admin.ok(&changes(&first["revision"], 60_000), "").await;
    let body: rivven_admin::internal::PolledChangesBody = serde_json::from_value(past.clone()).unwrap();
    let sizes: Vec<_> = body.revisions.iter().map(|one| one.changes.len()).collect();
    assert_eq!(sizes, [1, 1, 2]);

    let other = admin.ok("PUT /v1/kv/b", "").await["revision"].as_u64().unwrap();
    let idle = admin.ok(&changes(&past["next_revision"], 500), "").await;
    assert_eq!(idle, json!({ "next_revision": other + 1, "revisions": [] }));

    let next = changes(&idle["next_revision"], 60_000);
    let new = woken(admin.ok(&next, ""), admin.ok("PUT /v1/kv/a/3", "")).await;
    assert_eq!(new["revisions"][0]["changes"][0]["key"], "a/3");
    assert_eq!(new["next_revision"], other + 2);

    admin
        .refused(&changes(&json!(other + 3), 0), "", "404 future-revision")
        .await;
    admin.refused("GET /v1/changes", "", "400 bad-parameter").await;
    // The history has 16 MiB.
    for _ in 0..18 {
        admin.ok("PUT /v1/kv/a/1", "x".repeat(1 << 20)).await;
    }
    admin.refused(&next, "", "410 compacted").await;
}

#[tokio::test]
async fn a_poll_shows_only_what_its_token_allows_at_the_answer() {
    let api = Api::start(None).await;
    let token = api.token.reveal().to_string();
    let admin = Caller(&api, &token);
    let grant = json!({ "name": "app", "role": "client", "read": ["a/"] });
    let created = admin.ok("POST /v1/tokens", grant).await;
    let app = Caller(&api, created["token"].as_str().unwrap());
    app.refused("GET /v1/changes?from_revision=1", "", "403 key-not-granted")
        .await;
    let poll = changes(&json!(1), 60_000);
    let revoke = async {
        admin.ok("DELETE /v1/tokens/app", "").await;
        admin.ok("PUT /v1/kv/a/secret", "").await;
    };
    woken(app.refused(&poll, "", "401 wrong-token"), revoke).await;
}

#[tokio::test]
async fn a_poll_of_an_election_waits_for_another_leader() {
    let api = Api::start(None).await;
    let token = api.token.reveal().to_string();
    let admin = Caller(&api, &token);
    let poll = async |known: &Value, wait_ms: u32| {
        let request = format!("GET /v1/elections/e?known_token={known}&wait_ms={wait_ms}");
        admin.ok(&request, "").await["token"].take()
    };
    let lease = admin.lease().await;
    let nobody = json!(0);
    let [campaign, resign] =
        ["POST", "DELETE"].map(|method| format!("{method} /v1/elections/e?lease={lease}"));
    let leader = woken(poll(&nobody, 60_000), admin.ok(&campaign, "")).await;
    assert!(leader.is_u64());
    assert_eq!(poll(&nobody, 60_000).await, leader);
    assert_eq!(poll(&leader, 50).await, leader);
    assert!(
        woken(poll(&leader, 60_000), admin.ok(&resign, ""))
            .await
            .is_null()
    );
}
