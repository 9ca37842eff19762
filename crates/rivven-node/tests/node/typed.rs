//! Tests that commands read what people type, show what was set, and say where they act.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::{
    remote::Laptop,
    support::{cluster, fails, prints, program, snapshot},
};

/// Object that a command prints with `-o json`, whether it succeeds or not.
fn object(command: &mut Command) -> Value {
    serde_json::from_slice(&command.args(["-o", "json"]).output().unwrap().stdout).unwrap()
}

#[tokio::test]
async fn what_is_typed_is_stored_and_can_be_read_back() {
    let harness = cluster(1).await;
    let laptop = Laptop::of(&harness);
    assert!(
        laptop
            .save_context("prod", "operator-me")
            .contains(r#""is_current":true"#)
    );
    let run = |words: &str| prints(&mut laptop.command(words));

    run("kv put n -5 --ttl 1h");
    assert_eq!(run("kv get n"), "-5");
    let file = harness.dir().join("operations");
    fs::write(&file, "\u{feff}put \"my key\" \"a b\"\rput n -6\r").unwrap();
    prints(laptop.command("kv txn -").stdin(fs::File::open(&file).unwrap()));
    assert_eq!(
        prints(laptop.command("kv get").arg("my key")) + &run("kv get n"),
        "a b-6"
    );
    fails(laptop.command("kv txn").arg("put n \"7\""), 2, "bad-operation");
    prints(laptop.command("kv txn --literal").arg("put n \"7\""));
    assert_eq!(run("kv get n"), "\"7\"");

    run("topic create orders --partitions 1 --replication-factor 1");
    prints(laptop.command("topic change orders --set").arg("x-owner = shop"));
    assert!(run("topic list orders").contains("x-owner"));
    assert!(run("topic list -o wide").contains("x-owner=shop"));
    assert_eq!(
        object(&mut laptop.command("topic list orders"))["settings"],
        json!({"x-owner": "shop"})
    );
    assert_eq!(object(&mut laptop.command("context show"))["role"], "admin");

    commands_name_their_context(&laptop);
    results_and_errors_have_fields(&laptop);
}

fn commands_name_their_context(laptop: &Laptop) {
    let names = |command: &mut Command| {
        let errors = String::from_utf8(command.output().unwrap().stderr).unwrap();
        errors.matches("using context prod (").count()
    };
    for words in [
        "kv put a b",
        "kv delete --prefix a --confirm a",
        "settings unset zones",
        "lock a -- true",
    ] {
        assert_eq!(names(&mut laptop.command(words)), 1, "{words}");
    }
    assert_eq!(names(&mut laptop.command("kv list")), 0, "it changes nothing");
    assert_eq!(
        names(&mut laptop.as_holder("client-app", "kv put a b")),
        0,
        "the environment names the cluster"
    );
    let status = String::from_utf8(laptop.command("status").output().unwrap().stdout).unwrap();
    assert!(status.contains("\ncontext prod ("), "{status}");
    assert_eq!(object(&mut laptop.command("status"))["context"], "prod");
}

fn results_and_errors_have_fields(laptop: &Laptop) {
    let set = object(&mut laptop.command("settings set x-floor -1"));
    let expected =
        json!({"format_version": 1, "name": "x-floor", "value": "-1", "messages": ["x-floor is -1"]});
    assert_eq!(set, expected);
    let error = &object(&mut laptop.command("settings set moves-in-flight -1"))["error"];
    assert_eq!(error["code"], "invalid-setting");
    assert!(
        error["remedy"].as_str().unwrap().contains("settings list"),
        "{error}"
    );
    snapshot("invalid-setting-as-json", &format!("{error:#}\n"));
}

#[test]
fn commands_without_a_cluster_print_fields() {
    let dir = tempfile::tempdir().unwrap();
    let made = object(program(["cert", "init", "--nodes", "1, 2", "--out"]).arg(dir.path().join("certs")));
    assert_eq!(made["nodes"][1]["node_id"], 2);
    let file = dir.path().join("node.yaml");
    fs::write(&file, "cluster: {node_id: 7}").unwrap();
    let checked = object(program(["config", "check"]).arg(&file));
    assert_eq!(checked["config"]["cluster"]["node_id"], 7);
}
