//! `cargo xtask dist`: static programs for Linux, with checksums and a bill of materials.

mod materials;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail, ensure};
use cargo_metadata::MetadataCommand;
use xtask_support::program::has_standard_library;

/// Program that is built.
const PROGRAM: &str = "rivven-node";
/// Folder of the results, below the target directory.
const FOLDER: &str = "dist-files";

/// Target of a static program, and the name of its architecture in container images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Architecture {
    /// x86-64
    Amd64,
    /// 64-bit Arm
    Arm64,
}

/// Architectures to build for.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Architectures to build for. Default: all for which the toolchain has a standard library.
    #[arg(value_name = "ARCHITECTURE")]
    architectures: Vec<Architecture>,
}

impl Architecture {
    const fn target(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64-unknown-linux-musl",
            Self::Arm64 => "aarch64-unknown-linux-musl",
        }
    }

    fn file_name(self) -> String {
        let architecture = match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        };
        format!("{PROGRAM}-linux-{architecture}")
    }
}

/// Builds the programs, and lists their checksums and dependencies beside them.
pub(crate) fn main(root: &Path, args: &Args) -> Result<()> {
    let chosen = &args.architectures;
    let all = [Architecture::Amd64, Architecture::Arm64];
    let mut buildable = Vec::new();
    for architecture in if chosen.is_empty() {
        &all
    } else {
        chosen.as_slice()
    } {
        let target = architecture.target();
        if has_standard_library(target)? {
            buildable.push(*architecture);
            continue;
        }
        let missing = format!(
            "this toolchain has no standard library for {target}; add it with `rustup target add {target}`"
        );
        ensure!(chosen.is_empty(), missing);
        println!("skip  {missing}");
    }
    ensure!(!buildable.is_empty(), "nothing was built");

    let metadata = MetadataCommand::new()
        .manifest_path(root.join("Cargo.toml"))
        .exec()?;
    let target_dir = &metadata.target_directory;
    let folder = metadata.target_directory.join(FOLDER);
    // Programs of an earlier run would be missing from the checksums.
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    let mut checksums = String::new();
    let mut write = |name: &str, content: &[u8]| {
        let path = folder.join(name);
        println!("{path}  {} bytes", content.len());
        checksums += &format!("{}  {name}\n", hex(&rivven_crypto::sha256(content)));
        fs::write(&path, content).with_context(|| format!("cannot write {path}"))
    };
    for architecture in buildable {
        let target = architecture.target();
        let name = architecture.file_name();
        build(root, target)?;
        let program = fs::read(target_dir.join(target).join("dist").join(PROGRAM))?;
        ensure!(is_static(&program), "the program for {target} is not static");
        write(&name, &program)?;
        make_executable(folder.join(&name).as_std_path())?;
        let materials = materials::bill(root, PROGRAM, target)?;
        write(&format!("{name}.cdx.json"), materials.as_bytes())?;
    }
    fs::write(folder.join("SHA256SUMS"), checksums)?;
    Ok(())
}

/// Builds the program without paths of this machine in it.
fn build(root: &Path, target: &str) -> Result<()> {
    let prefix = format!("CARGO_TARGET_{}", target.to_uppercase().replace('-', "_"));
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| env::home_dir().map(|home| home.join(".cargo")));
    let mut flags = env::var(format!("{prefix}_RUSTFLAGS")).unwrap_or_default();
    for (path, name) in [(Some(root), "rivven"), (home.as_deref(), "cargo")] {
        if let Some(path) = path {
            flags += &format!(" --remap-path-prefix={}={name}", path.display());
        }
    }
    let mut cargo = Command::new("cargo");
    cargo
        .args([
            "build",
            "--locked",
            "--profile",
            "dist",
            "--bin",
            PROGRAM,
            "--target",
            target,
        ])
        .env(format!("{prefix}_RUSTFLAGS"), flags)
        .env("RIVVEN_VERSION", version(root))
        .current_dir(root);
    // The linker of the toolchain: it needs no C compiler for the target.
    if env::var_os(format!("{prefix}_LINKER")).is_none() {
        cargo.env(format!("{prefix}_LINKER"), "rust-lld");
    }
    let built = cargo.status().context("cannot run cargo; is it in PATH?")?;
    if !built.success() {
        bail!("{PROGRAM} does not build for {target}");
    }
    Ok(())
}

/// Version that the program reports: the release and the commit, unless the environment names one.
fn version(root: &Path) -> String {
    env::var("RIVVEN_VERSION").unwrap_or_else(|_| {
        let commit = crate::ci::clean_commit(root).unwrap_or_else(|| "uncommitted".to_owned());
        format!("{}+{commit}", env!("CARGO_PKG_VERSION"))
    })
}

/// Whether a 64-bit ELF program runs without a dynamic linker (no segment `PT_INTERP`).
fn is_static(program: &[u8]) -> bool {
    const INTERPRETER: u32 = 3;
    let number = |at: usize, length: usize| {
        let bytes = program.get(at..at + length)?;
        let little_endian = bytes
            .iter()
            .rev()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        usize::try_from(little_endian).ok()
    };
    let segments = || {
        let first = number(32, 8)?;
        let size = number(54, 2)?;
        let count = number(56, 2)?;
        (0..count)
            .map(|index| number(first + index * size, 4))
            .collect::<Option<Vec<_>>>()
    };
    program.starts_with(b"\x7fELF\x02\x01")
        && segments().is_some_and(|kinds| !kinds.is_empty() && !kinds.contains(&(INTERPRETER as usize)))
}

#[cfg(unix)]
fn make_executable(path: &Path) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

#[cfg(not(unix))]
fn make_executable(_: &Path) -> Result<()> {
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn a_program_with_a_dynamic_linker_is_not_static() {
        let mut program = fs::read(env::current_exe().unwrap()).unwrap();
        assert!(!is_static(&program));
        assert!(!is_static(b"#!/bin/sh"));
        // Without segments of that kind.
        let first = program[32];
        let size = program[54];
        let count = program[56];
        for segment in 0..usize::from(count) {
            program[usize::from(first) + segment * usize::from(size)] = 1;
        }
        assert!(is_static(&program));
    }
}
