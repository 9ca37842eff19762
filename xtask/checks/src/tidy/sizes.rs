//! Checks that crates stay small: their top-level modules, and the crates that their users compile.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use super::{finding::Finding, modules};
use crate::files::Files;

/// Maximum number of top-level modules of a crate, without those for tests.
const MAX_MODULES: usize = 15;

/// Arguments of `cargo tree`, the maximum number of crates that such a user compiles, and crates that must be absent.
#[rustfmt::skip]
const BUILDS: [(&str, usize, &[&str]); 5] = [
    ("rivven-hashring", 5, &["rivven-types"]),
    ("rivven-swim", 80, &["quinn", "rustls", "rivven-hashring", "rivven-raft-client", "rivven-raft-store"]),
    ("rivven-raft-store", 100, &["rivven-transport-rpc", "rivven-crypto", "rivven-kv"]),
    ("rivven-raft --no-default-features", 125, &["quinn", "rustls", "rivven-hashring", "rivven-swim"]),
    ("rivven-cluster-client", 155, &["openraft", "redb", "rivven-swim"]),
];

/// Checks the sources of every crate, and the builds of [`BUILDS`].
pub(super) fn check(root: &Path, files: &Files) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for (name, count) in top_level_modules(files) {
        findings.extend(check_modules(name, count));
    }
    for (build, limit, absent) in BUILDS {
        findings.extend(check_build(build, &compiled(root, build)?, limit, absent));
    }
    Ok(findings)
}

/// Number of the top-level modules of each crate, without those for tests.
fn top_level_modules(files: &Files) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for source in modules::sources(files) {
        if !source.is_test && !source.module.is_empty() && !source.module.contains("::") {
            *counts.entry(source.krate).or_default() += 1;
        }
    }
    counts
}

fn check_modules(name: &str, count: usize) -> Option<Finding> {
    let fault = format!("{name}: {count} top-level modules, at most {MAX_MODULES}: group them by subject");
    (count > MAX_MODULES).then(|| Finding::fatal(fault))
}

/// Names and versions of the crates that a program compiles if it depends on `build` alone.
fn compiled(root: &Path, build: &str) -> Result<BTreeSet<String>> {
    let tree = Command::new("cargo")
        .args(["tree", "--edges", "normal,build", "--prefix", "none", "--package"])
        .args(build.split(' '))
        .current_dir(root)
        .output()
        .context("cannot run cargo; is it in PATH?")?;
    ensure!(
        tree.status.success(),
        "cargo tree: {}",
        String::from_utf8_lossy(&tree.stderr)
    );
    let name_and_version = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
    Ok(String::from_utf8(tree.stdout)?
        .lines()
        .map(name_and_version)
        .collect())
}

fn check_build(build: &str, compiled: &BTreeSet<String>, limit: usize, absent: &[&str]) -> Vec<Finding> {
    let is_compiled = |name: &&&str| compiled.iter().any(|found| found.split(' ').next() == Some(name));
    let unwanted = absent
        .iter()
        .filter(is_compiled)
        .map(|name| format!("{name}; `cargo tree --package {build} --invert {name}` shows why"));
    let count = (compiled.len() > limit).then(|| format!("{} crates, at most {limit}", compiled.len()));
    unwanted
        .chain(count)
        .map(|what| Finding::fatal(format!("users of {build} compile {what}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_modules_and_nested_ones_are_not_counted() {
        let file = |path: &str, text: &str| (format!("crates/x/src/{path}").into(), text.to_owned());
        let rust = vec![
            file("lib.rs", "//! X.\n\nmod a;\n#[cfg(test)]\nmod model;\n"),
            file("a.rs", "mod b;\n#[cfg(test)]\nmod tests {\n}\n"),
            file("a/b.rs", "/// B.\nstruct B;\n"),
            file("model.rs", "struct Model;\n"),
        ];
        let files = Files {
            rust,
            markdown: Vec::new(),
        };
        assert_eq!(top_level_modules(&files), BTreeMap::from([("x", 1)]));
    }

    #[test]
    fn each_limit_can_fail() {
        assert!(check_modules("x", MAX_MODULES).is_none());
        assert!(check_modules("x", MAX_MODULES + 1).is_some());
        let compiled = BTreeSet::from(["quinn v1".to_owned(), "rustls-pki-types v1".to_owned()]);
        assert_eq!(check_build("x", &compiled, 2, &["rustls"]).len(), 0);
        assert_eq!(check_build("x", &compiled, 1, &["quinn"]).len(), 2);
    }
}
