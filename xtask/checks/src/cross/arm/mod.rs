//! `cargo xtask arm`: builds for 64-bit Arm, and runs the result under QEMU on an x86-64 machine.

mod snapshots;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program::{self, packages};

use super::conda_rust;

const TARGET: &str = "aarch64-unknown-linux-gnu";

/// The mirror has no standard library for Arm in this version, so cargo builds it from its source.
const CONDA: [&str; 2] = ["rust", "rust-src"];

/// Packages of Debian 12: the emulator, the linker, and the C library.
const DEBIAN: [&str; 7] = [
    "qemu-user-static",
    "binutils-aarch64-linux-gnu",
    "gcc-12-aarch64-linux-gnu",
    "libgcc-12-dev-arm64-cross",
    "libgcc-s1-arm64-cross",
    "libc6-arm64-cross",
    "libc6-dev-arm64-cross",
];

/// Packages of both builds, so that they share their dependencies.
const PACKAGES: [&str; 2] = ["rivven-node", "rivven-crypto"];

/// Runs the tests of the cryptography on Arm, then a cluster of Arm and x86-64 nodes.
pub(crate) fn main(root: &Path) -> Result<()> {
    ensure!(
        cfg!(all(target_os = "linux", target_arch = "x86_64")),
        "this check needs Debian on x86-64; on Arm, run `cargo xtask ci`"
    );
    let dir = program::target_directory(root)?.join("arm");
    let tools = Tools::install(root, &dir)?;
    tools.cargo("test", &["--lib"])?;
    // `--tests` keeps the features of the build above. Without it, tokio and all that uses it would be compiled again.
    tools.cargo("build", &["--bin", "rivven-node", "--tests"])?;
    let built = dir.join(TARGET).join("debug/rivven-node");
    let arm = tools.script(
        "rivven-node",
        &format!("{} '{}'", tools.emulator(), built.display()),
    )?;
    let native = program::build(root, "rivven-node", None)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(snapshots::exchange(&arm, &native))
}

/// Compiler, linker and emulator.
struct Tools<'a> {
    root: &'a Path,
    /// Target directory of the builds.
    target: &'a Path,
    dir: PathBuf,
}

impl<'a> Tools<'a> {
    fn install(root: &'a Path, target: &'a Path) -> Result<Self> {
        let dir = target.join("tools");
        let conda = conda_rust::pinned(CONDA);
        packages::unpack(&dir, &conda.each_ref().map(String::as_str), &DEBIAN)?;
        let tools = Self { root, target, dir };
        let debian = tools.dir.join("debian").display().to_string();
        let linker = format!(
            "env LD_LIBRARY_PATH='{debian}/usr/lib/x86_64-linux-gnu' '{debian}/usr/bin/aarch64-linux-gnu-gcc-12' \
             --sysroot='{debian}'"
        );
        tools.script("arm-linker", &linker)?;
        tools.script("arm-runner", &tools.emulator())?;
        Ok(tools)
    }

    /// Start of a shell command that runs an Arm program, on the processor of common servers.
    fn emulator(&self) -> String {
        let debian = self.dir.join("debian").display().to_string();
        format!("'{debian}/usr/bin/qemu-aarch64-static' -cpu neoverse-n1 -L '{debian}/usr/aarch64-linux-gnu'")
    }

    /// Writes a program that passes its arguments to `command`.
    fn script(&self, name: &str, command: &str) -> Result<PathBuf> {
        let dir = self.dir.join("wrappers");
        fs::create_dir_all(&dir)?;
        let path = dir.join(name);
        fs::write(&path, format!("#!/bin/sh\nexec {command} \"$@\"\n"))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    fn cargo(&self, subcommand: &str, arguments: &[&str]) -> Result<()> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let own = ["wrappers", "bin"].map(|folder| self.dir.join(folder));
        let path = std::env::join_paths(own.into_iter().chain(std::env::split_paths(&path)))?;
        let status = conda_rust::cargo(&self.dir, subcommand, self.root, self.target)
            .args(arguments)
            .args(["-Zbuild-std", "--target", TARGET])
            .args(PACKAGES.iter().flat_map(|package| ["-p", package]))
            .env("PATH", path)
            // `-Zbuild-std` is an unstable option.
            .env("RUSTC_BOOTSTRAP", "1")
            .env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "arm-linker")
            .env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", "arm-runner")
            .status()
            .context("cannot run the cargo of conda-forge")?;
        ensure!(
            status.success(),
            "`cargo {subcommand} {}` failed for {TARGET}",
            arguments.join(" ")
        );
        Ok(())
    }
}
