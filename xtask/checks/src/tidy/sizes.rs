//! Checks that crates stay small: their lines, their top-level modules, and the crates that their users compile.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use super::{finding::Finding, modules};
use crate::files::Files;

/// Crate that only wires and re-exports.
const UMBRELLA: &str = "rivven-cluster";
/// Maximum number of lines in its `src`, comments and tests included.
const MAX_UMBRELLA_LINES: usize = 3_000;
/// Maximum number of top-level modules of a crate, without those for tests.
const MAX_MODULES: usize = 15;

/// Arguments of `cargo tree`, the maximum number of crates that such a user compiles, and crates that must be absent.
const BUILDS: [(&str, usize, &[&str]); 3] = [
    ("rivven-swim", 80, &["quinn", "rustls"]),
    ("rivven-raft --no-default-features", 125, &["quinn", "rustls"]),
    ("rivven-cluster-client", 155, &["openraft", "redb"]),
];

/// Size of the sources of one crate.
#[derive(Debug, Default, PartialEq, Eq)]
struct Size {
    lines: usize,
    modules: usize,
}

/// Checks the sources of every crate, and the builds of [`BUILDS`].
pub(super) fn check(root: &Path, files: &Files) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for (name, size) in sizes(files) {
        findings.extend(check_size(name, &size));
    }
    for (build, limit, absent) in BUILDS {
        findings.extend(check_build(build, &compiled(root, build)?, limit, absent));
    }
    Ok(findings)
}

fn sizes(files: &Files) -> BTreeMap<&str, Size> {
    let mut sizes: BTreeMap<&str, Size> = BTreeMap::new();
    for source in modules::sources(files) {
        let size = sizes.entry(source.krate).or_default();
        size.lines += source.text.lines().count();
        if !source.is_test {
            size.modules += usize::from(!source.module.is_empty() && !source.module.contains("::"));
        }
    }
    sizes
}

fn check_size(name: &str, size: &Size) -> Vec<Finding> {
    let max_lines = if name == UMBRELLA {
        MAX_UMBRELLA_LINES
    } else {
        usize::MAX
    };
    let limits = [
        (
            size.lines,
            max_lines,
            "lines",
            "move the logic to the crate of its subject",
        ),
        (
            size.modules,
            MAX_MODULES,
            "top-level modules",
            "group them by subject",
        ),
    ];
    let exceeded = limits.into_iter().filter(|(count, limit, ..)| count > limit);
    exceeded
        .map(|(count, limit, what, remedy)| {
            Finding::fatal(format!("{name}: {count} {what}, at most {limit}: {remedy}"))
        })
        .collect()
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
        let expected = Size {
            lines: 12,
            modules: 1,
        };
        assert_eq!(sizes(&files), BTreeMap::from([("x", expected)]));
    }

    #[test]
    fn each_limit_can_fail() {
        let size = |more| Size {
            lines: MAX_UMBRELLA_LINES + more,
            modules: MAX_MODULES + more,
        };
        assert_eq!(check_size(UMBRELLA, &size(0)).len(), 0);
        assert_eq!(check_size(UMBRELLA, &size(1)).len(), 2);
        assert_eq!(check_size("other", &size(1)).len(), 1);
        let compiled = BTreeSet::from(["quinn v1".to_owned(), "rustls-pki-types v1".to_owned()]);
        assert_eq!(check_build("x", &compiled, 2, &["rustls"]).len(), 0);
        assert_eq!(check_build("x", &compiled, 1, &["quinn"]).len(), 2);
    }
}
