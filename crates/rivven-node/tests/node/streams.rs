//! Nodes that store records, used through the commands and over HTTP.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

use anyhow::Context as _;
use rivven_admin::internal::ops;
use rivven_cluster::{Client, ClientConfig, ClusterConfig};
use rivven_group::{Groups, PartitionId};
use rivven_node::harness::Harness;
use serde_json::{Value, json};

use crate::support::{LIMIT, fails, options, prints, program, snapshot, until};

pub(crate) struct Shell(pub(crate) Harness);

impl Shell {
    /// Starts nodes with records, the topic `orders` of two partitions, and the clients `app`, `eyes` and `janitor`.
    pub(crate) async fn start(nodes: u64) -> Self {
        Self::start_prepared(Self::prepare(nodes)).await
    }

    pub(crate) fn prepare(nodes: u64) -> Harness {
        let harness = Harness::prepare(options(nodes)).unwrap();
        let enable = |config: &mut ClusterConfig| {
            config.records.enabled = Some(true);
            Ok(())
        };
        (1..=nodes).for_each(|node| harness.configure(node, enable).unwrap());
        harness
    }

    pub(crate) async fn start_prepared(mut harness: Harness) -> Self {
        harness.start_all().unwrap();
        harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();
        let shell = Self(harness);
        let create = "topic create orders --partitions 2 --replication-factor 1 --set retention-time=7d";
        let created = async || {
            shell
                .admin(create)
                .output()?
                .status
                .success()
                .then_some(())
                .context("refused")
        };
        until("the level is finalised", created).await;
        prints(&mut shell.command("cert issue --ca tls --client app"));
        prints(&mut shell.command(
            "cert issue --ca tls --client janitor --read rivven/topics/ --write rivven/deleted-records/",
        ));
        prints(&mut shell.command("cert issue --ca tls --client eyes --read rivven/topics/orders/"));
        shell
    }

    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = program(words.split(' '));
        command.current_dir(self.0.dir());
        command
    }

    pub(crate) fn admin(&self, words: &str) -> Command {
        self.command(&format!(
            "{words} --admin {}",
            self.0.node(1).unwrap().spec().admin
        ))
    }

    pub(crate) fn server(&self) -> String {
        let config = ClusterConfig::from_yaml_file(&self.0.node(1).unwrap().spec().config);
        config.unwrap().bind_address.to_string()
    }

    /// Command of the client `name`, which reads `input`.
    pub(crate) fn client(&self, name: &str, words: &str, input: &[u8]) -> Command {
        let server = self.server();
        let mut command = self.command(&format!("{words} --server {server} --tls-dir tls/client-{name}"));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, input).unwrap();
        command.stdin(File::open(file).unwrap());
        command
    }

    pub(crate) fn app(&self, words: &str, input: &[u8]) -> String {
        prints(&mut self.client("app", words, input))
    }

    /// Runs `topic trim` with these arguments, as a client that may.
    pub(crate) fn trim(&self, words: &str) -> String {
        prints(&mut self.client("janitor", &format!("topic trim {words}"), b""))
    }

    /// Status and body of the answer to `request`, which is a method and a path.
    pub(crate) fn http(&self, token: &str, request: &str, body: &str) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let admin = self.0.node(1).unwrap().spec().admin;
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--include",
            "--write-out",
            "%{http_code}",
            "--request",
            method,
            "--data",
            body,
        ]);
        curl.args(["--header", &format!("Authorization: Bearer {}", token.trim())]);
        let answer = prints(curl.arg(format!("http://{admin}/v1/{path}")));
        let (head, rest) = answer.rsplit_once("\r\n\r\n").unwrap();
        let (body, status) = rest.split_at(rest.len() - 3);
        // Each refused request follows one that has used up a rate: that of keys for 5 s, or that of appends for 100 s.
        let expected = if path.starts_with("kv/") { 2..=10 } else { 40..=100 };
        let seconds = head.lines().find_map(|line| line.strip_prefix("retry-after: "));
        let is_long = seconds.map(|seconds| expected.contains(&seconds.parse::<u32>().unwrap()));
        assert_eq!(is_long, (status == "429").then_some(true), "{head}");
        (status.parse().unwrap(), serde_json::from_str(body).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_pass_through_pipes_and_groups_are_watched_and_reset() {
    let mut shell = Shell::start(1).await;
    pipes(&shell);
    groups(&shell).await;
    shell.0.kill_all().unwrap();
    let spec = shell.0.node(1).unwrap().spec();
    fails(
        shell.command("run --dev --data-dir").arg(&spec.data_dir),
        2,
        "records-not-enabled",
    );
    shell.0.start_all().unwrap();
    shell.0.wait_ready(&[1], LIMIT).await.unwrap();

    let trim = "topic trim orders -p 0 --before -1";
    for client in ["eyes", "app"] {
        fails(&mut shell.client(client, trim, b""), 1, "topic-not-granted");
    }
    let mark = "kv put rivven/deleted-records/orders/0/0 2@1";
    fails(&mut shell.client("app", mark, b""), 1, "role-not-allowed");
    assert!(
        shell
            .app(&format!("{trim} --plan"), b"")
            .ends_with("nothing was changed\n")
    );
    assert_eq!(shell.app("consume orders -p 0 -e", b""), "pizza\npasta\nno key\n");
    shell.trim("orders -p 0 --before -1");
    assert_eq!(shell.app("consume orders -p 0 -e", b""), "no key\n");
    shell.0.stop_all().await.unwrap();
}

/// The two partitions have one replica each, so at least one has its only copy on a node that is reset.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_are_reset_after_a_recovery_bring_their_records_back() {
    let mut shell = Shell::start(3).await;
    shell.app("produce orders -p 0", b"pizza\n");
    shell.app("produce orders -p 1", b"pasta\n");
    let offline = |shell: &Shell, words: &str, node| {
        let mut command = shell.command(words);
        command.arg("--data-dir");
        command.arg(&shell.0.node(node).unwrap().spec().data_dir);
        command
    };
    fails(&mut offline(&shell, "reset", 2), 1, "data-dir-locked");
    shell.0.kill_all().unwrap();
    let plan = prints(&mut offline(&shell, "recover --yes-data-may-be-lost", 1));
    assert!(
        plan.contains("run `rivven-node reset --data-dir DIR` on the others"),
        "{plan}"
    );
    for node in [2, 3] {
        let said = prints(&mut offline(&shell, "reset -o json", node));
        let said: Value = serde_json::from_str(&said).unwrap();
        assert!(
            Path::new(said["former"].as_str().unwrap())
                .join("log.redb")
                .exists()
        );
        fails(&mut offline(&shell, "reset", node), 1, "data-dir-empty");
    }
    shell.0.start_all().unwrap();
    shell.0.wait_ready(&[1, 2, 3], LIMIT).await.unwrap();
    until("the records are back", async || {
        shell.admin("topic elect --all --reason recovered").output()?;
        let read = shell
            .client("app", "consume orders -e --timeout 2s", b"")
            .output()?;
        let read = String::from_utf8(read.stdout)?;
        anyhow::ensure!(read.contains("pizza") && read.contains("pasta"), read);
        Ok(())
    })
    .await;
    shell.0.stop_all().await.unwrap();
}

/// Leaves three records in partition 0, and four in partition 1.
fn pipes(shell: &Shell) {
    shell.app(
        "produce orders -p 0 -K \\t -H shop=north",
        b"ann\tpizza\r\n\nbob\tpasta\nno key",
    );
    assert_eq!(
        shell.app("consume orders -e -K =", b""),
        "ann=pizza\nbob=pasta\n=no key\n"
    );
    assert_eq!(shell.app("consume orders -p 0 --from -2 -n 1", b""), "pasta\n");
    assert_eq!(shell.app("consume orders -e --from latest", b""), "");

    assert_eq!(
        shell.app("consume orders -p 0 --from 2020-01-01 --until 2", b""),
        "pizza\npasta\n"
    );
    assert_eq!(
        shell.app("consume orders -p 0 --from 1 --until 2020-01-01", b""),
        ""
    );

    let place = shell.app("produce orders -p 1 -o json", b"\xff\0\n");
    assert_eq!(
        serde_json::from_str::<Value>(&place).unwrap(),
        json!({"partition": 1, "offset": 0})
    );
    let exported = shell.app("consume orders -p 0 -e -o json", b"");
    shell.app("produce orders -p 1 --json", exported.as_bytes());
    let copied = shell.app("consume orders -p 1 -e -o json", b"");
    let copied: Vec<Value> = copied
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(
        (copied.len(), &copied[0]["value_base64"], &copied[1]["key"]),
        (4, &json!("/wA="), &json!("ann"))
    );
    assert_eq!(copied[1]["headers"], json!([{"name": "shop", "value": "north"}]));

    let said = fails(
        &mut shell.client("app", "produce orders --json", b"\npizza\n"),
        2,
        "bad-record",
    );
    snapshot("produce-invalid-json", &said);
    fails(
        &mut shell.client("app", "produce oders", b"pizza\n"),
        1,
        "unknown-topic",
    );
    fails(
        &mut shell.client("eyes", "produce orders", b"pizza\n"),
        1,
        "topic-not-granted",
    );
    let read = shell
        .client("eyes", "consume orders -p 1 -n 1", b"")
        .output()
        .unwrap();
    assert_eq!(read.stdout, b"\xff\0\n");
}

async fn groups(shell: &Shell) {
    let json = |words: &str| serde_json::from_str::<Value>(&prints(&mut shell.admin(words))).unwrap();
    let consume = || {
        let output = shell
            .client("app", "consume orders -g billing -e", b"")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout.iter().filter(|byte| **byte == b'\n').count()
    };
    let mut unread = shell.client("app", "consume orders -g billing -e", b"");
    let (_, closed) = std::io::pipe().unwrap();
    unread.stdout(closed).output().unwrap();
    assert_eq!(
        json("group list -o json")["groups"]
            .as_array()
            .unwrap()
            .iter()
            .find(|group| group["members"] != 0),
        None
    );
    assert_eq!([consume(), consume()], [7, 0]);
    assert_eq!(
        json("group list -o json")["groups"],
        json!([{"name": "billing", "members": 0, "topics": ["orders"], "lag": 0}])
    );
    prints(&mut shell.admin("group reset billing --to earliest --plan"));
    prints(&mut shell.admin("group reset billing --to 1 -p 0"));
    assert!(
        prints(&mut shell.admin("group describe billing")).starts_with("group billing · 0 members · lag 2\n")
    );
    until("status and metrics show it", async || {
        let health = shell.0.client(1)?.text("/v1/health").await?.1;
        let health: Value = serde_json::from_str(&health)?;
        anyhow::ensure!(
            health["groups"][0]["lag"] == 2 && health["topics"][0]["records"] == 7,
            "{health}"
        );
        Ok(())
    })
    .await;
    let metrics = shell.0.client(1).unwrap().text("/metrics").await.unwrap().1;
    assert!(
        metrics.contains("\nrivven_group_lag_records{group=\"billing\"} 2\n"),
        "{metrics}"
    );
    let alerts = include_str!("../../../../docs/monitoring/alerts.yml");
    let (_, alerts) = alerts.split_once("name: rivven-streams").unwrap();
    let words = alerts.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    for series in words.filter(|word| word.starts_with("rivven_")) {
        assert!(metrics.contains(&format!("\n{series}")), "{series}");
    }
    let status = String::from_utf8(shell.admin("status").output().unwrap().stdout).unwrap();
    assert!(
        ["STORE OF NODE", "LAG OF FOLLOWERS", "billing"]
            .iter()
            .all(|text| status.contains(text)),
        "{status}"
    );

    assert_eq!(consume(), 2);
    deleted_records_count_as_lag(shell);
    offset_beyond_the_end(shell).await;
    prints(&mut shell.admin("group delete billing"));
    fails(&mut shell.admin("group describe billing"), 1, "unknown-group");
}

/// As in the status and the metrics, so that a group which has missed records does not look up to date.
fn deleted_records_count_as_lag(shell: &Shell) {
    prints(&mut shell.admin("topic create short --partitions 1 --replication-factor 1"));
    shell.app("produce short", b"pizza\npasta\n");
    prints(&mut shell.admin("group reset late --topic short --to earliest"));
    shell.trim("short --before latest");
    let described = prints(&mut shell.admin("group describe late"));
    assert!(
        described.contains("lag 2\n") && described.contains("outside its partition"),
        "{described}"
    );
}

async fn offset_beyond_the_end(shell: &Shell) {
    let server = shell.server().parse().unwrap();
    let config = ClientConfig::new(shell.0.dir().join("tls/client-app"), vec![server]);
    let client = Client::connect(config).await.unwrap();
    let partition = PartitionId::of(client.topic_id("orders").await.unwrap(), 0);
    let group = Groups::from(&client).group("billing").unwrap();
    group.reset(&[(partition, 9.into())]).await.unwrap();
    let described = prints(&mut shell.admin("group describe billing"));
    assert!(
        described.contains("lag -\n") && described.contains("outside its partition"),
        "{described}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_are_read_from_their_beginning_and_count_as_lag() {
    let mut shell = Shell::start(1).await;
    let job = |group: &str| shell.app(&format!("consume orders -g {group} --from latest -e"), b"");
    shell.app("produce orders -p 1", b"old\n");
    assert_eq!(job("billing"), "");
    prints(&mut shell.admin("group reset audit --topic orders -p 0 --to latest"));
    let printed = shell.0.dir().join("printed");
    let mut follower = shell.client("app", "consume orders --from -1 -n 4", b"");
    let mut follower = follower.stdout(File::create(&printed).unwrap()).spawn().unwrap();
    let has_printed = async |expected: &str| {
        let lines = fs::read_to_string(&printed)?;
        anyhow::ensure!(lines == expected, "{lines}");
        Ok(())
    };
    until("the follower reads", async || has_printed("old\n").await).await;

    prints(&mut shell.admin("topic change orders --partitions 4"));
    shell.app("produce orders -p 3", b"a\nb\nc\n");
    until("it reads the new partition", async || {
        has_printed("old\na\nb\nc\n").await
    })
    .await;
    assert!(follower.wait().unwrap().success());
    let described = prints(&mut shell.admin("group describe billing"));
    assert!(described.contains("lag 3\n"), "{described}");
    until("the metrics show the lag", async || {
        let metrics = shell.0.client(1)?.text("/metrics").await?.1;
        anyhow::ensure!(metrics.contains("\nrivven_group_lag_records{group=\"billing\"} 3\n"));
        Ok(())
    })
    .await;
    assert_eq!([job("billing"), job("audit")], ["a\nb\nc\n"; 2]);
    shell.0.stop_all().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_texts_of_users_do_not_control_a_terminal() {
    let mut shell = Shell::start(1).await;
    let text = "a\u{9b}2J\u{9d}\u{7f}\u{202e}z";
    shell.app("produce orders -p 0", text.as_bytes());
    shell.app(&format!("kv put {text} {text}"), b"");
    assert_eq!(shell.app(&format!("kv get {text}"), b""), text);
    let record: Value = serde_json::from_str(&shell.app("consume orders -e -o json", b"")).unwrap();
    assert_eq!(record["value"], text);
    for words in [
        "consume orders -e".to_owned(),
        "consume orders -e -o json".to_owned(),
        "kv list a".to_owned(),
        "kv list a -o json".to_owned(),
        format!("kv get {text}"),
        format!("kv get {text} -o json"),
        format!("kv get missing-{text}"),
    ] {
        let command = shell.client("app", &words, b"");
        let parts = std::iter::once(command.get_program()).chain(command.get_args());
        let quoted = Vec::from_iter(parts.map(|part| format!("'{}'", part.display())));
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--command", &quoted.join(" "), "/dev/null"]);
        let output = terminal.current_dir(shell.0.dir()).output().unwrap();
        let shown = String::from_utf8(output.stdout).unwrap();
        let is_raw = shown.contains(['\u{9b}', '\u{9d}', '\u{7f}', '\u{202e}']);
        assert!(shown.contains("202e") && !is_raw, "{words:?}: {shown:?}");
    }
    shell.0.stop_all().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_prints_all_that_can_be_read_and_then_fails() {
    let mut shell = Shell::start(3).await;
    prints(&mut shell.admin("topic create wide --partitions 12 --replication-factor 1"));
    let record = |number: u32| json!({"partition": number, "value": number.to_string()});
    let lines = (0..12).map(|number| format!("{}\n", record(number)));
    shell.app("produce wide --json", String::from_iter(lines).as_bytes());
    prints(
        &mut shell
            .admin("topic create strict --partitions 3 --replication-factor 3 --set min-in-sync-replicas=3"),
    );
    let strict = shell
        .0
        .client(1)
        .unwrap()
        .send(ops::Topic {
            name: "strict".to_owned(),
            ..Default::default()
        })
        .await
        .unwrap()
        .partitions;
    let led = strict.iter().position(|of| of.leader != Some(3)).unwrap();
    shell.app(&format!("produce strict -p {led}"), b"soup\n");
    let topic = shell
        .0
        .client(1)
        .unwrap()
        .send(ops::Topic {
            name: "wide".to_owned(),
            ..Default::default()
        })
        .await
        .unwrap();
    let lost = topic.partitions.iter().filter(|of| of.leader == Some(3)).count();
    shell.0.node_mut(3).unwrap().kill().unwrap();
    until("its replicas are out of sync", async || {
        let all = shell
            .0
            .client(1)?
            .send(ops::Topic {
                name: "strict".to_owned(),
                ..Default::default()
            })
            .await?
            .partitions;
        anyhow::ensure!(all.iter().all(|of| of.isr.len() == 2), "{all:?}");
        Ok(())
    })
    .await;
    let left = (0_u32..)
        .zip(&topic.partitions)
        .filter(|(_, of)| of.leader != Some(3));
    let readable = Vec::from_iter(left.map(|(number, _)| number));
    for (words, is_in_group) in [
        ("consume wide -e --timeout 4s", false),
        ("consume wide -e --timeout 4s -g billing", true),
    ] {
        let output = shell.client("app", words, b"").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            said.contains(&format!("cannot read {lost} of 12 partitions")),
            "{said}"
        );
        let printed = String::from_utf8_lossy(&output.stdout);
        let mut printed = Vec::from_iter(printed.lines().map(|line| line.parse::<u32>().unwrap()));
        printed.sort_unstable();
        // A member that loses its partitions before it has committed gets their records again.
        if is_in_group {
            printed.dedup();
        }
        assert_eq!(
            (output.status.code(), &printed),
            (Some(1), &readable),
            "{words}: {said}"
        );
    }
    let output = shell
        .client("app", "consume strict -e --timeout 2s", b"")
        .output()
        .unwrap();
    assert_eq!(
        (output.status.code(), &output.stdout[..]),
        (Some(1), &b"soup\n"[..]),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_check_permissions_and_quotas() {
    let mut shell = Shell::start(1).await;
    let token = |name: &str, rights: &str| {
        prints(&mut shell.admin(&format!("token create {name} {rights} --out {name}.token")));
        fs::read_to_string(shell.0.dir().join(format!("{name}.token"))).unwrap()
    };
    let shop = token("shop", "--role client --write rivven/topics/orders/");
    let viewer = token("eyes", "--role viewer");
    let body = r#"{"records":[{"key":"ann","value":"pizza","partition":1},{"value":"tea","partition":1}]}"#;
    let (status, appended) = shell.http(&shop, "POST records/orders", body);
    assert_eq!(
        (status, &appended["records"][1]),
        (200, &json!({"partition": 1, "offset": 1}))
    );
    let (_, read) = shell.http(&shop, "GET records/orders?partition=1&limit=1", "");
    assert_eq!(
        (&read["records"][0]["key"], &read["next_offset"]),
        (&json!("ann"), &json!(1))
    );

    for (token, request, body, status) in [
        (&viewer, "POST records/orders", body, 403),
        (&viewer, "GET records/orders?partition=1", "", 403),
        (&viewer, "DELETE groups/billing", "", 403),
        (&viewer, "GET groups", "", 200),
        (&viewer, "DELETE groups?all=true", "", 403),
        (&shop, "DELETE groups?all=true&plan=true", "", 403),
        (&shop, "DELETE groups?name=billing&topic=orders", "", 403),
        (&shop, "POST records/orders-2", body, 403),
        (&shop, "DELETE records/orders?partition=1&before=1", "", 403),
        (&shop, "POST groups/billing?to=earliest&topic=orders", "", 403),
        (
            &shop,
            "POST records/orders",
            r#"{"records":[{"value":"a"},{"key":"b"}]}"#,
            400,
        ),
        (&shop, "GET records/orders?partition=2", "", 404),
        (&shop, "GET records/orders?partition=1&offset=3", "", 409),
    ] {
        let answer = shell.http(token, request, body);
        assert_eq!(answer.0, status, "{request}: {}", answer.1);
    }
    assert_eq!(shell.app("consume orders -e", b""), "pizza\ntea\n");

    prints(&mut shell.admin("settings set client-appends-per-second 1kB"));
    let large = json!({"records": [{"value": "x".repeat(100_000)}]}).to_string();
    assert_eq!(
        [0, 1].map(|_| shell.http(&shop, "POST records/orders", &large).0),
        [200, 429]
    );

    let reader = token("reader", "--role admin");
    assert_eq!(shell.http(&reader, "PUT kv/large", &large).0, 200);
    prints(&mut shell.admin("settings set client-requests-per-second 100"));
    let reads = json!({"then": vec![json!({"get": {"key": "large"}}); 19]}).to_string();
    assert_eq!(shell.http(&reader, "POST txn", &reads).0, 200);
    assert_eq!(shell.http(&reader, "PUT kv/large?timeout_ms=500", "").0, 429);
    shell.0.stop_all().await.unwrap();
}
