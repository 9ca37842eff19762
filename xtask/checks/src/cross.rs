//! `cargo xtask cross`: checks that no dependency needs a C compiler on any supported target, and compiles the program
//! for those that the toolchain has.

#[cfg(unix)]
pub(crate) mod arm;
#[cfg(unix)]
mod conda_rust;
#[cfg(unix)]
pub(crate) mod macos_windows;

use std::{collections::BTreeSet, path::Path, process::Command};

use anyhow::{Context, Result, bail, ensure};
use xtask_support::program::has_standard_library;

use crate::providers::FEATURES;

/// Supported targets.
const TARGETS: [&str; 8] = [
    "x86_64-unknown-linux-gnu",
    "aarch64-unknown-linux-gnu",
    "x86_64-unknown-linux-musl",
    "aarch64-unknown-linux-musl",
    "x86_64-apple-darwin",
    "aarch64-apple-darwin",
    "x86_64-pc-windows-msvc",
    "aarch64-pc-windows-msvc",
];

/// Packages that compile C code, search for compiled C code, or wrap it.
const FORBIDDEN: [&str; 9] = [
    "aws-lc-sys",
    "bindgen",
    "cc",
    "cmake",
    "nasm-rs",
    "openssl-sys",
    "pkg-config",
    "ring",
    "vcpkg",
];

/// Packages that every correct list of dependencies contains.
const EXPECTED: [&str; 4] = ["quinn", "redb", "rustls", "tokio"];

/// Checks the dependencies for every target. `cargo xtask install` additionally builds without C tools.
pub(crate) fn main(root: &Path) -> Result<()> {
    // First checks that the check detects packages that need C. This also shows that the feature of the program
    // reaches rivven-crypto through all crates between them.
    for (feature, seen) in FEATURES.into_iter().zip(["ring", "aws-lc-sys"]) {
        let with = dependencies(root, TARGETS[0], &["-p", "rivven-node", "--features", feature])?;
        let needing_c = needing_c(&with);
        ensure!(
            needing_c.contains(&"cc") && needing_c.contains(&seen),
            "this check does not detect that `{feature}` of rivven-node needs a C compiler, only {needing_c:?}; correct \
             xtask/checks/src/cross.rs, or the crate that does not pass the feature on"
        );
    }
    for target in TARGETS {
        let packages = dependencies(root, target, &["--workspace"])?;
        for expected in EXPECTED {
            ensure!(
                packages.contains(expected),
                "{expected} is missing from the dependencies for {target}"
            );
        }
        let found = needing_c(&packages);
        if !found.is_empty() {
            bail!(
                "for {target}, dependencies need a C toolchain: {}; see who wants them with \
                 `cargo tree --workspace -e normal,build --target {target} -i NAME`",
                found.join(", ")
            );
        }
        // Linux is covered by the tests and by `cargo xtask dist`.
        let checked = if target.contains("linux") {
            ""
        } else if has_standard_library(target)? {
            check(root, target)?;
            "; rivven-node compiles"
        } else {
            "; not compiled, because the toolchain does not have this target (see `cargo xtask macos-windows`)"
        };
        println!("{target:<28} {} packages, none needs C{checked}", packages.len());
    }
    Ok(())
}

/// Compiles `rivven-node`, and with it the library, for `target`. The program is not linked: each system has its own
/// linker.
fn check(root: &Path, target: &str) -> Result<()> {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["check", "--quiet", "-p", "rivven-node", "--target", target])
        .current_dir(root);
    let checked = cargo.status().context("cannot run cargo; is it in PATH?")?;
    ensure!(checked.success(), "rivven-node does not compile for {target}");
    Ok(())
}

/// Names of all packages that are compiled for `target`, or to build for it, without those of tests.
fn dependencies(root: &Path, target: &str, which: &[&str]) -> Result<BTreeSet<String>> {
    let output = Command::new("cargo")
        .args(["tree", "--edges", "normal,build", "--prefix", "none"])
        .args(["--format", "{p}", "--target", target])
        .args(which)
        .current_dir(root)
        .output()
        .context("cargo tree")?;
    ensure!(
        output.status.success(),
        "cargo tree failed for {target}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(names(&String::from_utf8(output.stdout)?))
}

fn names(tree: &str) -> BTreeSet<String> {
    tree.lines()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

fn needing_c(packages: &BTreeSet<String>) -> Vec<&'static str> {
    FORBIDDEN
        .into_iter()
        .filter(|name| packages.contains(*name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependency_that_needs_c_is_named_at_any_depth() {
        let tree = "rivven-node v0.1.0 (/somewhere)\nccc v1.0.0\nquinn v0.11.12\ncc v1.2.0 (*)\n\n";
        assert_eq!(needing_c(&names(tree)), ["cc"]);
        assert!(needing_c(&names("ccc v1.0.0\nshlex v1.3.0\n")).is_empty());
    }
}
