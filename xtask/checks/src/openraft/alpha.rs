//! `cargo xtask alpha`: runs cargo with the alpha of openraft.
//!
//! A lock file holds one version of openraft 0.10, and ours holds the stable one. So cargo runs in a copy of the
//! workspace, in which `rivven-raft-store` is a member. Its pins then hold the copy's lock file at the alpha.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program;

/// Packages of openraft.
const PACKAGES: [&str; 4] = ["openraft", "openraft-macros", "openraft-rt", "openraft-rt-tokio"];

/// Entry that the lock file of the copy must have.
const LOCKED_ALPHA: &str = "name = \"openraft\"\nversion = \"0.10.0-alpha.37\"";

/// Line of the manifest that the copy lacks.
const EXCLUDE: &str = "exclude = [\"crates/rivven-raft-store\"]";

/// Command for cargo.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Arguments of cargo, such as `unit rivven-raft`.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn main(root: &Path, args: &Args) -> Result<()> {
    let dir = program::target_directory(root)?.join("alpha");
    let workspace = dir.join("workspace");
    if workspace.exists() {
        fs::remove_dir_all(&workspace)?;
    }
    copy(root, &workspace)?;
    let manifest = workspace.join("Cargo.toml");
    fs::write(&manifest, fs::read_to_string(&manifest)?.replace(EXCLUDE, ""))?;
    let cargo = |arguments: &[&str]| {
        let status = Command::new("cargo")
            .args(arguments)
            .env("CARGO_TARGET_DIR", dir.join("target"))
            .current_dir(&workspace)
            .status();
        let has_passed = status.context("cannot run cargo; is it in PATH?")?.success();
        ensure!(
            has_passed,
            "`cargo {}` failed with the alpha of openraft",
            arguments.join(" ")
        );
        Ok(())
    };
    cargo(&[&["update", "--quiet"], &PACKAGES[..]].concat())?;
    let locked = fs::read_to_string(workspace.join("Cargo.lock"))?;
    ensure!(
        locked.contains(LOCKED_ALPHA),
        "`rivven-raft-store` does not hold its users at the alpha of openraft; see docs/design/openraft.md"
    );
    cargo(&Vec::from_iter(args.arguments.iter().map(String::as_str)))
}

/// Copies sources with their times of modification, so that cargo reuses its earlier builds.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_file() {
        fs::copy(from, to)?;
        let modified = fs::metadata(from)?.modified()?;
        return Ok(File::options().write(true).open(to)?.set_modified(modified)?);
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let source = from.join(&name);
        // Cargo marks its target directories with this file, whatever their name.
        if name != ".git" && name != "target" && !source.join("CACHEDIR.TAG").exists() {
            copy(&source, &to.join(name))?;
        }
    }
    Ok(())
}
