//! Checks that every test is in a tier, and that programs and both tiers share their builds.

use std::{collections::BTreeSet, path::Path, process::Command};

use anyhow::{Result, ensure};
use cargo_metadata::{MetadataCommand, Target};

use super::finding::Finding;
use crate::ci::steps::is_in_second_tier;

pub(super) fn check(root: &Path) -> Result<Vec<Finding>> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let mut findings = Vec::new();
    for package in &metadata.packages {
        findings.extend(
            package
                .targets
                .iter()
                .filter_map(|target| check_tier(&package.name, target)),
        );
    }
    let of_tests = features(root, "--workspace")?;
    for (command, selection, manifest) in [
        ("run", "--workspace --edges no-dev", "tests/Cargo.toml"),
        (
            "unit",
            "--package xtask-bench --package xtask-checks --package xtask-fuzz",
            "xtask/bench/Cargo.toml",
        ),
    ] {
        for package in features(root, selection)?.difference(&of_tests) {
            findings.push(Finding::fatal(format!(
                "`cargo {command}` compiles {package}, and `cargo test --workspace` compiles it again with more \
                 features; enable those in {manifest}"
            )));
        }
    }
    Ok(findings)
}

fn check_tier(package: &str, target: &Target) -> Option<Finding> {
    let selector = if target.is_test() {
        format!("--test {}", target.name)
    } else if target.is_bin() {
        format!("--bin {}", target.name)
    } else if target.is_lib() {
        format!("unit {package}")
    } else {
        return None;
    };
    let is_in_first = target.test && (target.is_bin() || target.required_features.is_empty());
    let fault = match (is_in_first, is_in_second_tier(&selector)) {
        (true, true) => "in both tiers; give it `test = false`",
        (false, false) => "in no tier; add it to the second one in xtask/checks/src/ci/steps.rs",
        (true, false) | (false, true) => return None,
    };
    Some(Finding::fatal(format!("{package}: `{selector}` is {fault}")))
}

/// Packages of a build, each with its features.
fn features(root: &Path, selection: &str) -> Result<BTreeSet<String>> {
    let mut tree = Command::new("cargo");
    tree.args([
        "tree",
        "--color",
        "never",
        "--prefix",
        "none",
        "--format",
        "{p} [{f}]",
    ]);
    let output = tree.args(selection.split(' ')).current_dir(root).output()?;
    ensure!(
        output.status.success(),
        "cargo tree failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout)?;
    Ok(text
        .lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_is_in_exactly_one_tier() {
        for (name, test, features, is_valid) in [
            ("new", true, &[][..], true),
            ("node", false, &[], true),
            ("nod", false, &[], false),
            ("node", true, &[], false),
            ("new", true, &["slow"], false),
        ] {
            let target = serde_json::json!({
                "name": name, "kind": ["test"], "src_path": "a.rs", "test": test, "required-features": features,
            });
            let finding = check_tier("a", &serde_json::from_value(target).unwrap());
            assert_eq!(finding.is_none(), is_valid, "{name} {test}");
        }
    }
}
