//! A topic is described, freed of a hung member, and deleted at a terminal.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Command, Stdio},
};

use rivven_group::{Groups, Subscription};
use serde_json::{Value, json};

use crate::{
    streams::Shell,
    support::{BINARY, connect, fails, prints, said, snapshot},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_described_and_its_records_are_deleted_only_on_purpose() {
    let mut shell = Shell::start(1).await;
    shell.app("produce orders -p 1", b"a\nb\nc\n");
    described(&shell);
    times(&shell);
    evicted(&shell).await;
    only_confirmed_groups_are_deleted(&shell);
    deleted(&shell);
    shell.0.stop_all().await.unwrap();
}

fn json_of(shell: &Shell, words: &str) -> Value {
    serde_json::from_str(&prints(&mut shell.admin(&format!("{words} -o json")))).unwrap()
}

fn described(shell: &Shell) {
    shell.trim("orders -p 1 --before 1");
    prints(&mut shell.admin("group reset fast --topic orders --to latest"));
    prints(&mut shell.admin("group reset slow --topic orders --to earliest"));
    let mut topic = json_of(shell, "topic describe orders");
    assert!(topic["partitions"][1]["bytes"].take().as_u64() > Some(0));
    let partition = json!({
        "partition": 1, "leader": 1, "replicas": [1], "isr": [1], "start": 1, "end": 3, "replica_end": null,
        "bytes": null, "lag": 2, "slowest_group": "slow",
    });
    assert_eq!(topic["partitions"][1], partition);
    assert_eq!(
        topic["groups"][0],
        json!({"name": "slow", "members": 0, "lag": 2})
    );
    let text = prints(&mut shell.admin("topic describe orders"));
    assert!(
        text.starts_with("topic orders · 2 partitions · 2 records · "),
        "{text}"
    );
    fails(&mut shell.admin("topic describe typo"), 1, "unknown-topic");
}

fn times(shell: &Shell) {
    prints(&mut shell.admin("token create ops --role admin --out ops.token"));
    let token = fs::read_to_string(shell.0.dir().join("ops.token")).unwrap();
    for (request, field) in [
        ("GET records/orders?partition=1&limit=0", "/next_offset"),
        ("POST groups/slow?partition=1&plan=true", "/partitions/0/to"),
    ] {
        let ask = |time| shell.http(&token, &format!("{request}&{time}"), "");
        for (time, offset) in [
            ("time=2020-01-01T01:00%2B01:00", 1),
            ("time=2999-01-01", 3),
            ("time_ms=0", 1),
        ] {
            assert_eq!(
                ask(time).1.pointer(field),
                Some(&json!(offset)),
                "{request}&{time}"
            );
        }
        for wrong in ["time=today", "time_ms=1798767164", "time_ms=0&time=2020-01-01"] {
            assert_eq!(ask(wrong).0, 400, "{request}&{wrong}");
        }
    }
    fails(
        &mut shell.client("app", "consume orders --until 1798767164", b""),
        2,
        "bad-parameter",
    );
}

async fn evicted(shell: &Shell) {
    let client = connect(&shell.0, "billing").await;
    let group = Groups::from(&client).group("live").unwrap();
    let mut worker = group
        .join_as("hung", Subscription::topics(["orders"]))
        .await
        .unwrap();
    let claim = worker.next().await.unwrap();
    claim.commit(0).await.unwrap();
    let member = &json_of(shell, "group describe live")["member_details"][0];
    assert_eq!(member["certificate"], "client/billing");
    assert!(member["host"].as_str().unwrap().starts_with("127."), "{member}");
    fails(
        &mut shell.admin("group evict live typo"),
        1,
        "unknown-group-member",
    );
    assert_eq!(json_of(shell, "group evict live hung")["has_left"], true);
    assert!(claim.check().is_err());
    assert_eq!(worker.next().await.unwrap_err().code(), "member-evicted");
}

/// Runs the `line` of a shell at a terminal, with `COMMAND` for the program and its `words`.
fn at_terminal(shell: &Shell, line: &str, words: &str) -> Child {
    let admin = shell.0.node(1).unwrap().spec().admin;
    let line = line.replace("COMMAND", &format!("'{BINARY}' {words} --admin {admin}"));
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.env("SHELL", "/bin/sh").env("RIVVEN_CONTEXTS", "/dev/null");
    script
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

fn answer(mut child: Child, word: &str) -> (String, Option<i32>) {
    let mut input = child.stdin.take().unwrap();
    // A command that does not ask may have ended.
    let _ = writeln!(input, "{word}");
    said(child.wait_with_output().unwrap())
}

fn only_confirmed_groups_are_deleted(shell: &Shell) {
    let mut child = at_terminal(shell, "exec COMMAND", "group delete --prefix slow");
    let mut question = String::new();
    BufReader::new(child.stdout.as_mut().unwrap())
        .read_line(&mut question)
        .unwrap();
    prints(&mut shell.admin("group reset slow-2 --topic orders --to earliest"));
    let (text, _) = answer(child, "slow");
    assert!(text.contains("deleted 1 group "), "{question}{text}");
}

fn deleted(shell: &Shell) {
    prints(&mut shell.admin("topic create empty scripted --partitions 1 --replication-factor 1"));
    shell.app("produce scripted", b"a\n");
    for (line, topics, word, expected, exit) in [
        ("exec COMMAND", "empty orders", "yes", "orders has 2 records", 2),
        ("exec COMMAND", "empty", "", "deleted empty", 0),
        ("COMMAND; exit $?", "scripted", "", "deleted scripted", 0),
        ("exec COMMAND", "orders", "orders", "deleted orders", 0),
    ] {
        let (text, code) = answer(at_terminal(shell, line, &format!("topic delete {topics}")), word);
        assert!(text.contains(expected) && code == Some(exit), "{topics}: {text}");
    }
    let said = fails(
        &mut shell.admin("group delete fast --topic orders"),
        1,
        "unknown-topic",
    );
    snapshot("group-delete-of-deleted-topic", &said);
}
