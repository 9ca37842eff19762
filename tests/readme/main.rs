//! Programs, promised snippets and the configuration shown in the README and in the manual equal their
//! compiled sources, and the limits, settings and defaults that the manual names are those of the code.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use std::{fs, path::PathBuf};

use rivven_cluster_config::{SettingRow, settings_reference, validate::CheckedConfig};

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

/// Name and default of each setting in the table of `page` whose first column has this title.
fn settings(page: &str, title: &str) -> Vec<(String, String)> {
    let page = read(page);
    let (_, table) = page.split_once(&format!("| {title} | Default |")).unwrap();
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    rows.map(|row| {
        let name = row.split('`').nth(1).unwrap();
        let default = row.split('|').nth(2).unwrap().trim();
        (name.to_owned(), default.to_owned())
    })
    .collect()
}

#[test]
fn the_programs_shown_are_the_compiled_ones() {
    for (page, sources) in [
        (
            "README.md",
            &[
                "crates/rivven-cluster/examples/hello.rs",
                "crates/rivven-node/examples/service.rs",
            ][..],
        ),
        ("docs/singletons.md", &["tests/programs/singletons/manual.rs"]),
        ("docs/shards.md", &["crates/rivven-cluster/examples/carts.rs"]),
        (
            "docs/deploys.md",
            &["tests/world/billing.rs", "tests/world/payments.rs"],
        ),
        (
            "docs/embedding.md",
            &[
                "crates/rivven-node/examples/service.rs",
                "crates/rivven-admin/tests/embedded/serve.rs",
            ],
        ),
        (
            "crates/rivven-node/README.md",
            &["crates/rivven-node/examples/service.rs"],
        ),
        (
            "docs/traces.md",
            &["tests/support/telemetry/examples/telemetry/bridge.rs"],
        ),
        (
            "docs/methods.md",
            &[
                "tests/world/stock.rs",
                "crates/rivven-admin/tests/embedded/pictures.rs",
            ],
        ),
        (
            "docs/services.md",
            &["crates/rivven-node/tests/node/services/outbox.rs"],
        ),
        (
            "docs/keys.md",
            &[
                "tests/programs/keys/manual.rs",
                "tests/programs/keys/manual_mirror.rs",
            ],
        ),
        ("docs/entities.md", &["tests/programs/entities/manual.rs"]),
        ("docs/calls.md", &["tests/programs/calls/manual.rs"]),
        ("docs/locks.md", &["tests/programs/locks/manual.rs"]),
        ("docs/partitions.md", &["crates/rivven-cluster/examples/embed.rs"]),
        (
            "docs/single-crates.md",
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
fn the_configuration_of_the_settings_page_is_the_promised_one_and_is_accepted() {
    let promised = read("tests/promises/config.yaml");
    assert!(blocks("docs/operating/settings.md", "yaml").contains(&promised));
    rivven_cluster::ClusterConfig::from_yaml_str(&promised, "config.yaml").unwrap();
}

#[test]
fn the_first_commands_of_the_readme_are_those_that_the_drills_run() {
    let shown = blocks("README.md", "text").concat();
    let install = read("docs/operating/install.md");
    for command in [
        "rivven-node init --host node1 --nodes 3",
        "rivven-node join --host node",
    ] {
        assert!(shown.contains(command) && install.contains(command), "{command}");
    }
}

#[test]
fn the_release_notes_begin_with_this_version() {
    let version = env!("CARGO_PKG_VERSION");
    let notes = read("docs/CHANGELOG.md");
    let first = |prefix: &str| notes.lines().find_map(|line| line.strip_prefix(prefix));
    assert_eq!(first("## "), Some(version));
    assert!(first("| [").unwrap().starts_with(&format!("{version}]")));
}

#[test]
fn the_limits_of_the_readme_are_those_of_the_code() {
    use rivven_raft::{
        MAX_COMMAND_BYTES,
        keys::{MAX_KEY_BYTES, MAX_VALUE_BYTES},
        membership::MAX_MEMBERS,
    };

    let key = MAX_KEY_BYTES >> 10;
    let value = MAX_VALUE_BYTES >> 20;
    let command = MAX_COMMAND_BYTES >> 20;
    let readme = read("README.md");
    for limit in [
        format!("at most {MAX_MEMBERS} members"),
        format!("at most {key} KiB, a value {value} MiB, a command {command} MiB"),
    ] {
        assert!(readme.contains(&limit), "the README must say: {limit}");
    }
}

/// Checks that setting `path` to `value` changes nothing for a node with this profile.
fn assert_default(profile: &str, path: &str, value: &str) {
    // Some defaults apply only to a node that issues certificates, makes backups or has an audit file.
    let text = "cluster: { node_id: 1, tls: { issuer: { ca_key: ca.key } }, backup: { dir: backups } }";
    let mut unset = rivven_cluster::ClusterConfig::from_yaml_str(text, "node1.yaml").unwrap();
    if path != "profile" {
        unset.set("cluster.profile", profile, "test").unwrap();
    }
    if path != "audit.target" {
        unset.set("cluster.audit.target", "file", "test").unwrap();
    }
    let mut given = unset.clone();
    given
        .set(&format!("cluster.{path}"), value, "settings.md")
        .unwrap();
    let is_default = match path {
        // Only `rivven-node` knows this default.
        "log" => read("crates/rivven-node/src/cli/run/log.rs").contains(&format!("= {value:?};")),
        // The effective configuration leaves this one unset.
        "tls.expired_grace_days" => {
            let grace = |config| CheckedConfig::of(config).unwrap().renewable_for;
            grace(&given) == grace(&unset)
        }
        _ => given.changed_settings(&unset).is_empty(),
    };
    assert!(is_default, "{path} is not {value} with the profile {profile}");
}

#[test]
fn the_defaults_of_settings_are_those_of_the_code() {
    for SettingRow {
        name: path, default, ..
    } in settings_reference()
    {
        if let Some(values) = default.strip_suffix(" by profile") {
            for (profile, value) in ["local", "lan", "wan"].into_iter().zip(values.split(", ")) {
                assert_default(profile, &path, value);
            }
        } else if default.starts_with(|first: char| first == '`' || first.is_ascii_digit()) {
            let value = default.trim_matches('`').replace("<data_dir>", "./rivven-data/1");
            assert_default("lan", &path, &value.replace("<node_id>", "1"));
        }
    }
}

#[test]
fn the_defaults_of_quotas_are_those_of_the_code() {
    let documented = settings("docs/operating/quotas.md", "Setting");
    let keys = Vec::from_iter(rivven_partition::Key::up_to(4).filter(|key| key.level == 4));
    assert_eq!(documented.len(), keys.len(), "each quota has a row");
    for ((name, default), key) in documented.iter().zip(keys) {
        let (digits, shift) = match default.split_once(' ') {
            Some((digits, "MiB")) => (digits, 20),
            Some((digits, "GiB")) => (digits, 30),
            _ => (default.as_str(), 0_u32),
        };
        let number: u64 = digits.replace(',', "").parse().unwrap();
        assert_eq!(name.as_str(), key.name);
        assert_eq!((number << shift).to_string(), key.default, "{name}");
    }
}
