//! Checks that the commands which findings name exist, and that findings stay text.

use std::{collections::BTreeSet, fs, path::Path};

use clap::Parser as _;
use serde_json::json;

use super::{doctor, health};
use crate::cli::{Cli, output::Output};

/// Commands in the string literals of all sources under `dir`, with `1` for each value that is filled in.
fn commands(dir: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            commands(&path, found);
            continue;
        }
        let text = fs::read_to_string(&path).unwrap().replace("\\\n", "");
        // Comments and unit tests are in no finding.
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for line in Vec::from_iter(lines).join("\n").split("rivven-node ").skip(1) {
            let command = line.split(['"', '`', '#']).next().unwrap_or_default();
            let after_literal = line
                .get(command.len()..)
                .and_then(|rest| rest.strip_prefix("\")"));
            let command = command.to_owned() + &added_words(after_literal.unwrap_or_default());
            let command = command.replace("NEW_ID", "1").replace(" ID", " 1");
            let words = command.split_whitespace().map(|word| match word.split_once('{') {
                Some((before, _)) => format!("{before}1"),
                None => word.to_owned(),
            });
            found.insert(words.collect::<Vec<_>>().join(" "));
        }
    }
}

/// Words that the calls at the start of `code` add to a `ShellCommand`, with `1` for each value.
fn added_words(mut code: &str) -> String {
    let mut words = String::new();
    while let Some((method, rest)) = code.trim_start().split_once('(') {
        let literal = rest.split('"').nth(1).unwrap_or_default();
        words += &match method {
            ".operand" => " 1".to_owned(),
            ".option" => format!(" {literal} 1"),
            ".words" => format!(" {literal}"),
            _ => break,
        };
        let mut depth = 1;
        let closes_call = |char: char| {
            depth += i32::from(char == '(') - i32::from(char == ')');
            depth == 0
        };
        code = rest.split_once(closes_call).unwrap().1;
    }
    words
}

#[test]
fn the_calls_of_a_shell_command_count_as_its_words() {
    let code = r#" .operand(a.b()).option("--to", c) .words("--x --y").to_string().operand(d)"#;
    assert_eq!(added_words(code), " 1 --to 1 --x --y");
}

#[test]
fn every_command_in_a_finding_is_accepted() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = BTreeSet::new();
    commands(
        &sources.join("4-cluster/rivven-cluster-health/src/cluster_health"),
        &mut found,
    );
    commands(
        &sources.join("4-cluster/rivven-cluster-runtime/src/catalogue"),
        &mut found,
    );
    commands(
        &sources.join("4-cluster/rivven-cluster-health/src/doctor"),
        &mut found,
    );
    assert!(found.len() > 10, "{found:?}");
    for command in found {
        let parsed = Cli::try_parse_from(["rivven-node"].into_iter().chain(command.split(' ')));
        assert!(parsed.is_ok(), "{command}: {}", parsed.unwrap_err());
    }
}

#[test]
fn the_command_of_every_action_is_accepted() {
    use rivven_cluster::advice::{Action, ActionKind::*};

    let kinds = [
        ResetDataDir,
        ReplayRecords,
        AddMember,
        ReplaceMember,
        RemoveMember,
        ElectLeaders,
        ChangeTopic,
        SaveBackup,
        Recover,
    ];
    for kind in kinds {
        let plain = Action::new(kind).on(1).at("/data");
        let mut of_topic = plain.clone().of_topic("logs").setting("retention-size", "1GiB");
        of_topic.replication_factor = Some(3);
        assert!(of_topic.command().is_some(), "{kind:?}");
        for action in [plain, of_topic.clone(), of_topic.as_last_resort()] {
            let Some(command) = action.command() else { continue };
            let parsed = Cli::try_parse_from(command.split(' '));
            assert!(parsed.is_ok(), "{command}: {}", parsed.unwrap_err());
        }
    }
}

#[test]
fn a_finding_that_quotes_a_key_adds_no_line_and_no_escape_sequence() {
    let quoted = "key a\nforged\x1b[2J";
    let finding = json!({
        "code": "backup-failed", "state": "degraded", "title": quoted, "message": quoted, "command": quoted, "run_on": quoted,
    });
    let status = json!({ "state": "degraded", "summary": quoted, "facts": quoted, "findings": [finding] });
    let diagnosis = json!({ "checks": [finding] });
    for text in [
        health::text(&serde_json::from_value(status).unwrap(), &Output::for_file()),
        doctor::text(&serde_json::from_value(diagnosis).unwrap()),
    ] {
        assert!(text.contains("forged"), "{text}");
        assert!(!text.contains("\nforged") && !text.contains('\x1b'), "{text:?}");
    }
}
