//! `cargo xtask resolutions`: checks the manual's table of the version of openraft that a program gets.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

const PAGE: &str = "docs/design/openraft.md";
const MARKER: &str = "<!-- xtask: resolutions -->";

const MANIFEST: &str = "[package]\nname = \"user\"\nedition = \"2024\"\n[workspace]\n[dependencies]\n";

/// Resolves a program for each row, without a lock file. Compiles nothing.
pub(crate) fn main(root: &Path) -> Result<()> {
    let page = fs::read_to_string(root.join(PAGE))?;
    let (_, below) = page
        .split_once(MARKER)
        .with_context(|| format!("{PAGE} lacks {MARKER}"))?;
    let table = below
        .trim_start()
        .lines()
        .take_while(|line| line.starts_with('|'));
    let rows: Vec<_> = table
        .filter_map(|line| line.strip_prefix("| `")?.split_once(" | "))
        .collect();
    ensure!(!rows.is_empty(), "{PAGE} has no table below {MARKER}");
    for (dependencies, expected) in rows {
        let dependencies = dependencies.replace('`', "");
        let expected = expected.trim_end_matches(" |");
        let found = resolve(root, &dependencies).with_context(|| dependencies.clone())?;
        println!("{found:<7}{dependencies}");
        ensure!(found == expected, "{PAGE} says `{expected}` for {dependencies}");
    }
    Ok(())
}

/// Returns the table's word for the versions that Cargo chooses.
fn resolve(root: &Path, dependencies: &str) -> Result<&'static str> {
    let dir = tempfile::tempdir()?;
    let lines = dependencies.split(", ").map(|dependency| line(root, dependency));
    fs::write(
        dir.path().join("Cargo.toml"),
        MANIFEST.to_owned() + &String::from_iter(lines),
    )?;
    fs::create_dir(dir.path().join("src"))?;
    fs::write(dir.path().join("src/lib.rs"), "")?;
    let status = Command::new("cargo")
        .args(["generate-lockfile", "--quiet"])
        .current_dir(dir.path())
        .status();
    ensure!(
        status.context("cannot run cargo; is it in PATH?")?.success(),
        "cargo finds no versions"
    );
    let locked = fs::read_to_string(dir.path().join("Cargo.lock"))?;
    let versions = locked
        .split("\nname = \"openraft")
        .skip(1)
        .filter_map(|package| package.lines().nth(1));
    let (alpha, stable): (Vec<_>, Vec<_>) = versions.partition(|version| version.contains("alpha"));
    Ok(match (alpha.is_empty(), stable.is_empty()) {
        (true, true) => "none",
        (true, false) => "stable",
        (false, true) => "alpha",
        (false, false) => "mixed",
    })
}

/// Line of a manifest for one dependency of a row.
fn line(root: &Path, dependency: &str) -> String {
    if let Some((name, version)) = dependency.split_once('@') {
        return format!("{name} = \"{version}\"\n");
    }
    let name = dependency.trim_end_matches(" without default features");
    let path = root.join("crates").join(name);
    let has_defaults = name == dependency;
    format!(
        "{name} = {{ path = '{}', default-features = {has_defaults} }}\n",
        path.display()
    )
}
