//! `cargo xtask macos-windows`: compiles the code for these systems on Linux, without linking it.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

use crate::program::{self, packages};

const TARGETS: [&str; 2] = ["x86_64-pc-windows-msvc", "aarch64-apple-darwin"];

/// A standard library fits only the compiler that has built it.
const CONDA: [&str; 3] = [
    "rust=1.94",
    "rust-std-x86_64-pc-windows-msvc=1.94",
    "rust-std-aarch64-apple-darwin=1.94",
];

/// Packages that depend on all libraries except the simulator.
const PACKAGES: [&str; 2] = ["rivven-node", "rivven-state"];

pub(crate) fn main(root: &Path) -> Result<()> {
    let dir = program::target_directory(root)?.join("cross");
    let tools = dir.join("tools");
    packages::unpack(&tools, &CONDA, &[])?;
    let status = Command::new(tools.join("bin/cargo"))
        .args(["check", "--quiet", "--locked", "--keep-going"])
        .args(PACKAGES.iter().flat_map(|package| ["-p", package]))
        .args(TARGETS.iter().flat_map(|target| ["--target", target]))
        .env("RUSTC", tools.join("bin/rustc"))
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_TARGET_DIR", &dir)
        .current_dir(root)
        .status()
        .context("cannot run the cargo of conda-forge")?;
    ensure!(
        status.success(),
        "the code does not compile for {}",
        TARGETS.join(" or ")
    );
    println!("{} compile for {}", PACKAGES.join(" and "), TARGETS.join(" and "));
    Ok(())
}
