//! Tests of the output of failures, and of output that cannot be written.

use std::{
    fs::File,
    io,
    process::{Output, Stdio},
};

use rivven_node::harness::{Harness, NodeProcess, NodeSpec, STOP_GRACE};

use crate::{
    streams::Shell,
    support::{options, program, ready, said, snapshot},
};

const PROMISED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/promises/config.yaml");

/// Runs a command with its output going to `stdout`; returns its standard error and status.
fn run(args: &[&str], stdout: impl Into<Stdio>) -> Output {
    let child = program(args).stdout(stdout).stderr(Stdio::piped()).spawn();
    child.unwrap().wait_with_output().unwrap()
}

#[test]
fn lost_output_is_an_error() {
    let commands: [&[&str]; 4] = [
        &["config", "check", PROMISED],
        &["run", "--print-config", "--config", PROMISED],
        &["--help"],
        &["--version"],
    ];
    for args in commands {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = run(args, full);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(errors.starts_with("error[output-lost]: "), "{args:?}: {errors}");
        assert_eq!(output.status.code(), Some(1), "{args:?}");

        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let output = run(args, writer);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(
            (errors.as_str(), output.status.code()),
            ("", Some(141)),
            "{args:?}"
        );
    }
}

#[test]
fn wrong_usage_is_an_error_in_json_wherever_the_format_is_named() {
    let mut objects = String::new();
    for (line, is_json) in [
        ("status --colour -o json", true),
        ("-ojson kv get", true),
        ("member remove one --output=json", true),
        ("--output json kv", true),
        ("status --colour", false),
        ("lock --colour -- kubectl get pods -o json", false),
    ] {
        let output = run(&Vec::from_iter(line.split(' ')), Stdio::piped());
        assert_eq!(output.status.code(), Some(2), "{line}");
        assert!(!output.stderr.is_empty(), "{line}");
        let printed = String::from_utf8(output.stdout).unwrap();
        if is_json {
            let object: serde_json::Value = serde_json::from_str(&printed).unwrap();
            assert_eq!(object["error"]["code"], "wrong-usage", "{line}");
            objects += &printed;
        } else {
            assert_eq!(printed, "", "{line}");
        }
    }
    snapshot("wrong-usage-as-json", &objects);
}

#[test]
fn an_error_that_cannot_be_told_still_has_its_code() {
    let full = File::options().write(true).open("/dev/full").unwrap();
    let status = program(["config", "check", "/none"]).stderr(full).status();
    assert_eq!(status.unwrap().code(), Some(2));
}

/// A full disk or a closed terminal loses log lines, and the node keeps running.
#[tokio::test]
async fn a_node_goes_on_without_its_log() {
    let prepared = Harness::prepare(options(1)).unwrap();
    let mut node = NodeProcess::new(NodeSpec {
        log: "/dev/full".into(),
        ..prepared.node(1).unwrap().spec().clone()
    });
    node.start().unwrap();
    ready(&node).await;
    node.client().put("k", "v".into()).await.unwrap();
    let status = node.terminate(STOP_GRACE).await.unwrap();
    assert!(status.success(), "{status}");
}

/// Text that would add a line to the output, and clear the screen. It has no space, at which the commands are split.
const HOSTILE: &str = "a\nforged\x1b[2J";

#[tokio::test(flavor = "multi_thread")]
async fn text_of_users_adds_no_line_and_no_escape_sequence() {
    let mut shell = Shell::start(1).await;
    let dump = serde_json::json!({ "key": HOSTILE, "value": "other" }).to_string();
    let as_client = [
        "kv get TEXT",
        "kv put TEXT 1",
        "kv put TEXT 2 --if-revision 1",
        "kv list",
        "kv import -",
        "kv import - --plan",
        "kv delete TEXT",
        "kv import TEXT",
        "consume TEXT --exit",
    ];
    let as_admin = [
        "topic describe TEXT",
        "group describe TEXT",
        "settings set TEXT 1",
        "cert revoke --client eyes --reason TEXT",
        "cert list",
        "token revoke TEXT",
        "backup save TEXT --only keys",
    ];
    let mut faults = Vec::new();
    let mut check = |mut command: std::process::Command| {
        let (text, _) = said(command.output().unwrap());
        let has_line = text.lines().any(|line| line.trim_start().starts_with("forged"));
        if has_line || text.contains('\x1b') {
            faults.push(text);
        }
    };
    for line in as_client {
        check(shell.client("app", &line.replace("TEXT", HOSTILE), dump.as_bytes()));
    }
    for line in as_admin {
        check(shell.admin(&line.replace("TEXT", HOSTILE)));
    }
    assert!(faults.is_empty(), "{faults:#?}");
    shell.0.stop_all().await.unwrap();
}
