//! Producers and consumers that use only HTTP.

use std::{fs, process::Command};

use anyhow::ensure;
use rivven_cluster::{Client, ClientConfig, NodeId};
use rivven_group::{Group, Groups, MemberId, Subscription};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    streams::Shell,
    support::{LIMIT, prints, until},
};

/// Holder of a token for the topic `pay` and the group `billing`.
struct Caller {
    shell: Shell,
    token: String,
}

impl Caller {
    async fn start() -> Self {
        let shell = Shell::start(3).await;
        prints(&mut shell.admin("topic create pay --partitions 2 --replication-factor 3"));
        let rights = "--role client --write rivven/topics/pay/ --write rivven/groups/billing/";
        prints(&mut shell.admin(&format!("token create shop {rights} --out shop.token")));
        let token = fs::read_to_string(shell.0.dir().join("shop.token")).unwrap();
        Self { shell, token }
    }

    /// Sends `request`, which is a method and a path, until `node` knows the token and gives a final answer.
    async fn ask(&self, node: NodeId, request: &str, body: &Value) -> Value {
        let (method, path) = request.split_once(' ').unwrap();
        let admin = self.shell.0.node(node).unwrap().spec().admin;
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--write-out", "%{http_code}", "--request", method]);
        curl.args([
            "--header",
            &format!("Authorization: Bearer {}", self.token.trim()),
        ]);
        if !body.is_null() {
            curl.args(["--data", &body.to_string()]);
        }
        curl.arg(format!("http://{admin}/v1/{path}"));
        until(request, async || {
            let answer = prints(&mut curl);
            let (body, status) = answer.split_at(answer.len() - 3);
            ensure!(!["401", "503", "504"].contains(&status), "{answer}");
            Ok(serde_json::from_str(body)?)
        })
        .await
    }

    /// Sends a heartbeat that names the partitions `held`.
    async fn heartbeat(&self, node: NodeId, consumer: &Value, held: &Value) -> Value {
        let body = json!({"member": consumer["member"], "epoch": consumer["epoch"], "partitions": held});
        self.ask(node, "POST consumers/billing/heartbeat", &body).await
    }

    /// Sends heartbeats that give up nothing, until the member is assigned `count` partitions.
    async fn assigned(&self, mut consumer: Value, count: usize) -> Value {
        let held = consumer["partitions"].clone();
        until("the assignment changes", async || {
            consumer = self.heartbeat(2, &consumer, &held).await;
            let partitions = consumer["partitions"].as_array();
            ensure!(partitions.is_some_and(|all| all.len() == count), "{consumer}");
            Ok(consumer.clone())
        })
        .await
    }

    async fn commit(&self, consumer: &Value, partition: &Value, offset: u64) -> Value {
        let offset =
            json!({"topic_id": partition["topic_id"], "partition": partition["partition"], "offset": offset});
        let body = json!({"member": consumer["member"], "epoch": consumer["epoch"], "offsets": [offset]});
        self.ask(3, "POST consumers/billing/offsets", &body).await
    }

    async fn append(&self, node: NodeId, producer: &Value, value: &str) -> Value {
        let keys = [Some("a"), Some("b"), Some("c"), Some("d"), Some("e"), None];
        let records = keys.map(|key| json!({"key": key, "value": value}));
        let body = json!({"producer": producer, "records": records});
        self.ask(node, "POST records/pay", &body).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_share_a_group_with_rust_and_repeated_appends_are_stored_once() {
    let mut caller = Caller::start().await;
    Box::pin(a_partition_moves_to_a_worker_in_rust(&caller)).await;
    Box::pin(bad_requests_and_members_beyond_the_quota_are_refused(&caller)).await;
    Box::pin(an_append_is_repeated_at_other_nodes_and_leaders(&mut caller)).await;
}

/// Removes the member `name`, which a join without an answer may have left behind.
async fn remove(group: &Group, name: &str) -> anyhow::Result<()> {
    for member in group.describe().await? {
        if let Some(id) = member.id.filter(|_| member.name == name) {
            group.leave(&MemberId::named(name, id), false).await?;
        }
    }
    Ok(())
}

async fn a_partition_moves_to_a_worker_in_rust(caller: &Caller) {
    let server = caller.shell.server().parse().unwrap();
    let config = ClientConfig::new(caller.shell.0.dir().join("tls/client-app"), vec![server]);
    let client = Client::connect(config).await.unwrap();
    let group = Groups::from(&client).group("billing").unwrap();

    let join = json!({"topics": ["pay"], "name": "web", "session_ms": 600_000, "revoke_timeout_ms": 600_000});
    let joined = until("a consumer joins over HTTP", async || {
        remove(&group, "web").await?;
        let answer = caller.ask(1, "POST consumers/billing", &join).await;
        ensure!(answer["member"].is_string(), "{answer}");
        Ok(answer)
    })
    .await;
    let alone = caller.assigned(joined, 2).await;
    let members = until("the members are read", async || Ok(group.describe().await?)).await;
    assert_eq!(members[0].name, "web");
    assert_eq!(members[0].client.as_deref(), Some("token/shop"));

    let mut worker = until("a worker joins in Rust", async || {
        remove(&group, "rust").await?;
        let subscription = Subscription::topics(["pay"])
            .session(LIMIT)
            .revoke_timeout(5 * LIMIT);
        Ok(group.join_as("rust", subscription).await?)
    })
    .await;

    let shared = caller.assigned(alone.clone(), 1).await;
    let kept = &shared["partitions"][0];
    let all = alone["partitions"].as_array().unwrap();
    let revoked = all.iter().find(|partition| *partition != kept).unwrap();
    assert_eq!(caller.commit(&shared, revoked, 5).await, json!({"committed": 1}));
    let shared = caller.heartbeat(1, &shared, &shared["partitions"]).await;
    let claim = timeout(LIMIT, worker.next()).await.unwrap().unwrap();
    assert_eq!(claim.partition().number, revoked["partition"]);
    assert!(claim.token() > revoked["token"].as_u64().unwrap());
    let offset = until("the offset is read", async || Ok(claim.offset().await?)).await;
    assert_eq!(offset, Some(5.into()));
    assert_eq!(caller.commit(&shared, revoked, 6).await["code"], "member-fenced");

    until("the worker commits", async || Ok(claim.commit(7_u64).await?)).await;
    let offsets = caller.ask(1, "GET consumers/billing/offsets", &Value::Null).await;
    assert_eq!(offsets["offsets"][0]["offset"], 7, "{offsets}");

    let leave = format!(
        "DELETE consumers/billing?member={}",
        shared["member"].as_str().unwrap()
    );
    caller.ask(2, &leave, &Value::Null).await;
    let second = timeout(LIMIT, worker.next()).await.unwrap().unwrap();
    assert_eq!(second.partition().number, kept["partition"]);
    assert_eq!(
        caller.commit(&shared, kept, 1).await["code"],
        "unknown-group-member"
    );
    assert_eq!(
        caller.heartbeat(3, &shared, &json!([])).await["code"],
        "unknown-group-member"
    );
}

async fn bad_requests_and_members_beyond_the_quota_are_refused(caller: &Caller) {
    let records = json!([{"value": "a"}]);
    for (request, body, code) in [
        (
            "POST consumers/other",
            json!({"topics": ["pay"]}),
            "key-not-granted",
        ),
        ("POST producers/orders", Value::Null, "key-not-granted"),
        (
            "POST consumers/billing",
            json!({"topics": ["a,b"]}),
            "invalid-group-request",
        ),
        (
            "POST consumers/billing",
            json!({"topics": ["a"], "name": ""}),
            "invalid-group-request",
        ),
        (
            "POST consumers/billing",
            json!({"topics": ["a"], "session_ms": 1}),
            "invalid-group-request",
        ),
        (
            "POST consumers/billing/heartbeat",
            json!({"member": "m", "epoch": 1}),
            "bad-json",
        ),
        (
            "POST records/pay",
            json!({"producer": "", "records": records}),
            "invalid-append",
        ),
        (
            "POST records/pay",
            json!({"producer": "999999.ab.2.1", "records": records}),
            "invalid-append",
        ),
    ] {
        assert_eq!(
            caller.ask(1, request, &body).await["code"],
            code,
            "{request} {body}"
        );
    }

    prints(&mut caller.shell.admin("settings set client-bytes 5000"));
    let topics = Vec::from_iter((0..100).map(|number| format!("{number:0>100}")));
    let large = json!({"topics": topics, "session_ms": 500});
    until("the coordinator knows the quota", async || {
        let answer = caller.ask(2, "POST consumers/billing", &large).await;
        ensure!(answer["code"] == "group-limit", "{answer}");
        Ok(())
    })
    .await;
}

async fn an_append_is_repeated_at_other_nodes_and_leaders(caller: &mut Caller) {
    let created = caller.ask(1, "POST producers/pay", &Value::Null).await;
    let producer = &created["producer"];
    let first = caller.append(1, producer, "first").await;
    assert!(first["records"].is_array(), "{first}");
    assert_eq!(caller.append(2, producer, "first").await, first);

    prints(&mut caller.shell.admin("topic change pay --partitions 3"));
    let harness = &mut caller.shell.0;
    let all = harness.wait_partition_leaders(1, 5, &[], LIMIT).await.unwrap();
    let written = &first["records"][0]["partition"];
    let mut partitions = all.partitions.iter();
    let partition = partitions.find(|of| of.topic == "pay" && *written == of.partition);
    let leader = partition.unwrap().leader.unwrap();
    harness.node_mut(leader).unwrap().kill().unwrap();
    let node = leader % 3 + 1;
    let repeated = caller.append(node, producer, "first").await;
    assert_eq!(repeated["records"], first["records"]);

    assert_eq!(
        caller.append(node, producer, "other").await["code"],
        "out-of-sequence"
    );
    let second = caller.append(node, &first["producer"], "second").await;
    assert!(second["records"].is_array(), "{second}");
    let mut values = Vec::new();
    for partition in 0..2 {
        // A page may end before the last record.
        let mut offset = json!(0);
        loop {
            let read = format!("GET records/pay?partition={partition}&offset={offset}");
            let page = caller.ask(node, &read, &Value::Null).await;
            let records = page["records"].as_array().unwrap_or_else(|| panic!("{page}"));
            if records.is_empty() {
                break;
            }
            values.extend(records.iter().map(|record| record["value"].to_string()));
            offset = page["next_offset"].clone();
        }
    }
    values.sort();
    assert_eq!(values, [[r#""first""#; 6], [r#""second""#; 6]].concat());
}
