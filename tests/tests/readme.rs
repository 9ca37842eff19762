//! Programs, promised snippets and the configuration shown in the README and in `docs/embedding.md` equal their
//! compiled sources, and the limits and settings that the manual names are those of the code.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use std::{fs, path::PathBuf};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Code blocks of `page` in `language`, in order.
fn blocks(page: &str, language: &str) -> Vec<String> {
    let page = read(page);
    let fence = format!("```{language}\n");
    let starts = page.split(&fence).skip(1);
    starts
        .map(|rest| rest.split_once("```").expect("an open fence").0.to_owned())
        .collect()
}

#[test]
fn the_programs_shown_are_the_compiled_ones() {
    for (page, sources) in [
        ("README.md", &["crates/rivven-cluster/examples/embed.rs"][..]),
        (
            "docs/embedding.md",
            &[
                "tests/promises/raft.rs",
                "tests/promises/swim.rs",
                "tests/promises/hashring.rs",
            ],
        ),
    ] {
        let shown = blocks(page, "rust");
        assert_eq!(
            shown.len(),
            sources.len(),
            "each program of {page} has a source that is compiled"
        );
        for (shown, source) in shown.iter().zip(sources) {
            let text = read(source);
            let program: Vec<_> = text
                .lines()
                .filter(|line| !line.starts_with("//!") && !line.starts_with("#!["))
                .collect();
            assert_eq!(shown.trim(), program.join("\n").trim(), "{source}");
        }
    }
}

#[test]
fn the_configuration_of_the_readme_is_the_promised_one_and_is_accepted() {
    let promised = read("tests/promises/config.yaml");
    assert_eq!(blocks("README.md", "yaml"), std::slice::from_ref(&promised));
    rivven_cluster::ClusterConfig::from_yaml_str(&promised, "config.yaml").unwrap();
}

#[test]
fn the_limits_of_the_readme_are_those_of_the_code() {
    use rivven_raft::{MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_MEMBERS, MAX_VALUE_BYTES};

    let key = MAX_KEY_BYTES >> 10;
    let (value, command) = (MAX_VALUE_BYTES >> 20, MAX_COMMAND_BYTES >> 20);
    let readme = read("README.md");
    for limit in [
        format!("at most {MAX_MEMBERS} members"),
        format!("at most {key} KiB, a value {value} MiB, a command {command} MiB"),
    ] {
        assert!(readme.contains(&limit), "the README must say: {limit}");
    }
}

#[test]
fn the_table_of_settings_has_only_settings_that_exist() {
    let is_known = |path: &str| {
        // `raft.peers` becomes `cluster: { raft: { peers: 1 } }`. A wrong value gives another error.
        let keys = path.rsplit('.').chain(["cluster"]);
        let text = keys.fold("1".to_owned(), |inner, key| format!("{{ {key}: {inner} }}"));
        let error = rivven_cluster::ClusterConfig::from_yaml_str(&text, "settings.md").err();
        error.is_none_or(|error| error.code() != "config-unknown-key")
    };
    assert!(!is_known("raft.no_such_setting"));
    let page = read("docs/operating/settings.md");
    let (_, table) = page.split_once("| Setting below `cluster` |").unwrap();
    for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
        let path = row.split('`').nth(1).unwrap();
        assert!(is_known(path), "there is no setting {path}");
    }
}
