//! Each rule fails on a small checkout with the package `a`, the package `b` in the folder of a layer, and a tool.

use std::assert_matches;

use tempfile::TempDir;

use super::*;
use crate::publishing::fix;

const WORKSPACE: &str = r#"
[workspace]
resolver = "2"
members = ["crates/a", "crates/layer/b", "tool"]

[workspace.package]
version = "0.1.5"
rust-version = "1.90"
license = "Apache-2.0"
repository = "https://example.org/r"
"#;

const PACKAGE: &str = r#"
[package]
name = "NAME"
description = "Text."
version = "0.1.5"
rust-version = "1.90"
license = "Apache-2.0"
repository = "https://example.org/r"
keywords = ["raft"]
categories = ["no-std"]

[package.metadata.docs.rs]
all-features = true

[features]
svg = []
"#;

const TOOL: &str = "[package]\nname = \"tool\"\npublish = false\n";

fn checkout() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [
        ("Cargo.toml", WORKSPACE),
        (LICENCE, "terms"),
        ("docs/page.md", "# Heading"),
        ("tool/Cargo.toml", TOOL),
        ("tool/src/lib.rs", ""),
        ("crates/a/Cargo.toml", &PACKAGE.replace("NAME", "a")),
        ("crates/a/README.md", "[page](../../docs/page.md#heading)"),
        ("crates/a/src/lib.rs", ""),
        ("crates/layer/b/Cargo.toml", &PACKAGE.replace("NAME", "b")),
        ("crates/layer/b/README.md", "[a](../../a/README.md)"),
        ("crates/layer/b/src/lib.rs", ""),
    ] {
        let file = root.path().join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }
    root
}

fn findings(root: &TempDir) -> Vec<String> {
    let findings = check(root.path()).unwrap();
    findings.into_iter().map(|finding| finding.text).collect()
}

/// Findings of a correct checkout after `from` is replaced by `to` in one file.
fn after_edit(path: &str, from: &str, to: &str) -> Vec<String> {
    let root = checkout();
    fix(root.path()).unwrap();
    let file = root.path().join(path);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
    findings(&root)
}

#[test]
fn the_fix_adds_the_licence_texts_and_mends_the_links() {
    let root = checkout();
    assert_eq!(findings(&root).len(), 4);
    fix(root.path()).unwrap();
    assert_eq!(findings(&root), [""; 0]);
}

#[test]
fn each_rule_can_fail() {
    let member = "crates/a/Cargo.toml";
    let inner = "crates/layer/b/Cargo.toml";
    for (path, from, to, expected) in [
        (inner, "0.1.5", "0.1.4", "`version.workspace = true`"),
        (inner, "1.90", "1.89", "`rust-version.workspace = true`"),
        (inner, "Apache-2.0", "MIT", "`license.workspace = true`"),
        (member, "repository", "homepage", "`repository.workspace = true`"),
        (member, "description", "# description", "`description`"),
        (member, "\"raft\"", "", "`keywords`"),
        (member, "raft", "two words", "keyword `two words`"),
        (member, "\"no-std\"", "", "`categories`"),
        (member, "no-std", "no-such", "category `no-such`"),
        (member, "true", "false", "docs.rs]`"),
        (member, "svg", "fuzzing", "`fuzzing`"),
        (member, "all-features = true", "features = [\"png\"]", "`png`"),
        (
            "tool/Cargo.toml",
            "false",
            "true\nversion = \"1.0.0\"",
            "`publish = false`",
        ),
        (
            "crates/layer/b/LICENSE",
            "terms",
            "../../LICENSE",
            "must be a copy",
        ),
        (
            "crates/layer/b/README.md",
            "https://example.org/r/blob/HEAD",
            "../../..",
            "relative link",
        ),
        ("docs/page.md", "Heading", "Other", "no such heading"),
    ] {
        let found = after_edit(path, from, to);
        assert_matches!(&found[..], [text] if text.contains(expected),
            "{expected}: {found:?}");
    }
}

#[cfg(unix)]
#[test]
fn a_symbolic_link_to_the_licence_is_refused_and_replaced() {
    let root = checkout();
    fix(root.path()).unwrap();
    let copy = root.path().join("crates/a/LICENSE");
    fs::remove_file(&copy).unwrap();
    std::os::unix::fs::symlink("../../LICENSE", &copy).unwrap();
    assert_eq!(findings(&root).len(), 1);
    fix(root.path()).unwrap();
    assert_eq!(findings(&root), [""; 0]);
}
