//! `cargo xtask minimum-rust`: builds what the README's commands build, with the oldest Rust that the packages accept.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program::{self, packages};

/// `rust-version` of the workspace.
const VERSION: &str = env!("CARGO_PKG_RUST_VERSION");

pub(crate) fn main(root: &Path) -> Result<()> {
    let dir = program::target_directory(root)?.join(format!("rust-{VERSION}"));
    let tools = dir.join("tools");
    packages::unpack(&tools, &[&format!("rust={VERSION}")], &[])?;
    let status = Command::new(tools.join("bin/cargo"))
        .args(["test", "--workspace", "--no-run", "--quiet", "--locked"])
        .env("RUSTC", tools.join("bin/rustc"))
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_TARGET_DIR", &dir)
        .current_dir(root)
        .status()
        .context("cannot run the cargo of conda-forge")?;
    ensure!(
        status.success(),
        "the code does not build with Rust {VERSION}, the `rust-version` of Cargo.toml"
    );
    println!("the libraries, the programs and the first tier of tests build with Rust {VERSION}");
    Ok(())
}
