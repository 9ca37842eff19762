//! `cargo xtask released-api`: writes Rust source that compiles only while the public API of a release is kept.
//!
//! The compiler resolves the paths, so an item may move to another crate if its old path re-exports it.
//! `cargo-semver-checks` reports such an item as removed, because it reads one crate at a time.

mod api;
mod checks;
mod compiler;
mod json;
mod log_targets;
mod release;
mod syntax;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Result, ensure};
use serde_json::Value;
use xtask_support::program;

use self::{
    api::{Api, crate_of},
    checks::{Check, Kind},
    compiler::Compiler,
};

/// Directory with one folder of generated files for each release.
pub(crate) const DIRECTORY: &str = "tests/released";

/// Crate whose released API has types of the alpha of openraft, and the test that compiles its checks with that version.
const STORE: &str = "rivven_raft_store";
const STORE_TEST: &str = "crates/rivven-raft-store/tests/released/main.rs";

/// File of a release that lists its Cargo features.
const FEATURES: &str = "features.txt";

/// File of a release that lists the targets of its log lines.
const LOG_TARGETS: &str = "log-targets.txt";

/// Checks of an earlier release that a later release has broken. Restoring them would break the later one.
const SUPERSEDED: [(&str, &str, Kind); 3] = [
    // 210dbfa added a field to each, so a literal of 44a43d7 is incomplete.
    ("44a43d7", "rivven_admin::PartitionBody", Kind::Struct),
    ("44a43d7", "rivven_admin::StatusBody", Kind::Struct),
    // 210dbfa added three variants, so a `match` of 44a43d7 is incomplete.
    ("44a43d7", "rivven_partition::PartitionCommand", Kind::Enum),
];

/// Arguments of `cargo xtask released-api`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Released commit, abbreviated. Names the folder in tests/released.
    commit: String,
}

/// Writes the folder of a release, without the lines that the folders of other releases have.
pub(crate) fn main(root: &Path, args: &Args) -> Result<()> {
    let commit = args.commit.as_str();
    let source = program::check_out(root, commit)?;
    let mut checks = generate(&release::document(&source)?, &release::compiler(&source)?)?;
    let mut counts: BTreeMap<Kind, usize> = BTreeMap::new();
    for check in &checks {
        *counts.entry(check.kind).or_default() += 1;
    }
    println!("{} lines: {counts:?}", checks.len());

    let folder = root.join(DIRECTORY).join(commit);
    fs::create_dir_all(&folder)?;
    for file in fs::read_dir(&folder)? {
        fs::remove_file(file?.path())?;
    }
    let known = existing_lines(root)?;
    checks.retain(|check| !known.contains(&check.line));
    for check in &mut checks {
        if SUPERSEDED.contains(&(commit, &check.path, check.kind)) {
            println!("superseded: {}", check.path);
            check.line.insert_str(0, "// Broken by a later release: ");
        }
    }
    write(&folder, commit, &checks)?;
    for (file, names) in [
        (FEATURES, release::features(&source)?),
        (LOG_TARGETS, log_targets::of(&source)?),
    ] {
        let lines = names.into_iter().map(|name| name + "\n");
        fs::write(folder.join(file), lines.collect::<String>())?;
    }
    println!(
        "{} of them are in no other release, and were written",
        checks.len()
    );
    println!("tests/released/main.rs must include {DIRECTORY}/{commit}/all.rs");
    println!("{STORE_TEST} must include {DIRECTORY}/{commit}/{STORE}.rs, if that file exists");
    Ok(())
}

/// Returns the checks that compile against the release itself, and prints all others.
fn generate(crates: &[Value], compiler: &Compiler) -> Result<Vec<Check>> {
    let checks = checks::of(&Api::new(crates, compiler)?);
    ensure!(
        !checks.is_empty(),
        "no public items found; has the JSON of rustdoc changed?"
    );
    let lines: Vec<_> = checks.iter().map(|check| check.line.clone()).collect();
    let errors = compiler.errors(&lines)?;
    let mut kept = Vec::new();
    let mut unexpressed = 0;
    for (index, check) in checks.into_iter().enumerate() {
        match errors.get(&index) {
            None => kept.push(check),
            Some(error) if check.kind == Kind::Send => println!("not Send: {}: {error}", check.path),
            Some(error) => {
                unexpressed += 1;
                println!("not expressed: {}: {error}\n    {}", check.path, check.line);
            }
        }
    }
    println!("{unexpressed} lines are not expressed");
    Ok(kept)
}

/// Folder of each release. The files beside them are written by hand.
fn release_folders(root: &Path) -> Result<Vec<fs::DirEntry>> {
    let mut entries = fs::read_dir(root.join(DIRECTORY))?.collect::<Result<Vec<_>, _>>()?;
    entries.retain(|entry| entry.path().is_dir());
    Ok(entries)
}

/// Lines of all files of all releases.
fn existing_lines(root: &Path) -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for folder in release_folders(root)? {
        for file in fs::read_dir(folder.path())? {
            lines.extend(fs::read_to_string(file?.path())?.lines().map(str::to_owned));
        }
    }
    Ok(lines)
}

/// Writes one file for each crate, and `all.rs`, which includes them but for that of the store.
fn write(folder: &Path, commit: &str, checks: &[Check]) -> Result<()> {
    let header = format!(
        "// Generated by `cargo xtask released-api {commit}`. An error here means a broken program.\n"
    );
    let mut files: BTreeMap<&str, String> = BTreeMap::new();
    for check in checks {
        let text = files
            .entry(crate_of(&check.path))
            .or_insert_with(|| header.clone());
        *text += &format!("{}\n", check.line);
    }
    let mut all = header;
    for (name, text) in files {
        fs::write(folder.join(format!("{name}.rs")), text)?;
        if name != STORE {
            all += &format!("include!(\"{name}.rs\");\n");
        }
    }
    Ok(fs::write(folder.join("all.rs"), all)?)
}
