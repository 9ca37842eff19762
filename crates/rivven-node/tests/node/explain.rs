//! Tests of `rivven-node explain`, which needs no node.

use std::process::Command;

use serde_json::Value;

use crate::support::{fails, prints, program, snapshot};

fn explain(words: &str) -> Command {
    program(std::iter::once("explain").chain(words.split_whitespace()))
}

#[test]
fn errors_and_findings_are_described() {
    let codes = [
        "no-leader",
        "not-confirmed",
        "disk-full",
        "link-full",
        "group-stalled",
    ];
    let texts = codes.map(|code| prints(&mut explain(code)));
    snapshot("explain", &texts.join("\n"));
    assert_eq!(prints(&mut explain("error[NO_LEADER]:")), texts[0]);

    let objects = ["no-leader -o json", "link-full --json"].map(|words| prints(&mut explain(words)));
    snapshot("explain-as-json", &objects.concat());
}

#[test]
fn a_row_has_the_exit_code_of_the_command_that_has_failed() {
    for (words, code) in [
        ("context use gone", "unknown-context"),
        ("backup list .", "backup-not-found"),
    ] {
        let row: Value = serde_json::from_str(&prints(&mut explain(&format!("{code} --json")))).unwrap();
        let exit_code = row["exit_code"].as_i64().unwrap().try_into().unwrap();
        let empty = tempfile::tempdir().unwrap();
        fails(program(words.split(' ')).current_dir(&empty), exit_code, code);
    }
}

#[test]
fn a_misspelt_code_gets_a_suggestion() {
    let errors = ["no-laeder", "xyzzy"].map(|code| fails(&mut explain(code), 2, "unknown-code"));
    snapshot("explain-unknown-code", &errors.concat());
}

#[test]
fn all_codes_are_listed_in_every_format() {
    let listed: Value = serde_json::from_str(&prints(&mut explain("-o json"))).unwrap();
    let rows = listed["codes"].as_array().unwrap();
    let codes = Vec::from_iter(rows.iter().map(|row| row["code"].as_str().unwrap()));
    assert!(codes.contains(&"no-leader") && codes.contains(&"state-stopped"));

    let table = prints(&mut explain(""));
    let first_cells = table
        .lines()
        .skip(1)
        .filter_map(|row| row.split_whitespace().next());
    assert_eq!(Vec::from_iter(first_cells), codes);
    assert_eq!(prints(&mut explain("--json")).lines().count(), codes.len());
}
