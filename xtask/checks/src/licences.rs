//! `cargo xtask licences`: checks the licences, versions and sources of all dependencies against `.cargo/deny.toml`.
//!
//! Security advisories are left to the workflow on the code host, because their database is on the internet.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program::{self, packages};

const VERSION: &str = "0.19";

pub(crate) fn main(root: &Path) -> Result<()> {
    let tools = program::target_directory(root)?.join(format!("cargo-deny-{VERSION}"));
    packages::unpack(&tools, &[&format!("cargo-deny={VERSION}")], &[])?;
    let status = Command::new(tools.join("bin/cargo-deny"))
        .args(["--locked", "check", "bans", "licenses", "sources"])
        .current_dir(root)
        .status()
        .context("cannot run the cargo-deny of conda-forge")?;
    ensure!(
        status.success(),
        "cargo-deny has failed; replace a dependency that it refuses, or give the reason to accept it in .cargo/deny.toml"
    );
    Ok(())
}
