//! Builds programs of this workspace that a command needs.

pub mod packages;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use cargo_metadata::MetadataCommand;

/// Options of cargo for the profile `sweep`. All its builds have them, so that they share their work.
pub const SWEEP: &str = "--profile sweep --config .cargo/sweep.toml";

/// Builds the program `name`, and returns its path. The default profile is that of `cargo run`.
///
/// No package is selected, so the features are those of the whole workspace, and the builds of the tests are reused.
pub fn build(root: &Path, name: &str, profile: Option<&str>) -> Result<PathBuf> {
    build_with(root, name, &[], profile)
}

/// Builds the program `name` like [`build`], with the feature of its package that it requires.
pub fn build_with_feature(
    root: &Path,
    (name, feature): (&str, &str),
    profile: Option<&str>,
) -> Result<PathBuf> {
    build_with(root, name, &["--features", feature], profile)
}

fn build_with(root: &Path, name: &str, options: &[&str], profile: Option<&str>) -> Result<PathBuf> {
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--quiet", "--bin", name]).args(options);
    match profile {
        Some("sweep") => cargo.args(SWEEP.split(' ')),
        Some(profile) => cargo.args(["--profile", profile]),
        None => &mut cargo,
    };
    // Cargo ignores the flags of the file if this variable is set.
    if let (Some("sweep"), Ok(flags)) = (profile, std::env::var("RUSTFLAGS")) {
        cargo.env("RUSTFLAGS", format!("{flags} --cfg rivven_planted_defects"));
    }
    let status = cargo.current_dir(root).status();
    let status = status.context("cannot run cargo; is it in PATH?")?;
    ensure!(status.success(), "{name} does not build");
    let file = format!("{name}{}", std::env::consts::EXE_SUFFIX);
    Ok(target_directory(root)?
        .join(profile.unwrap_or("debug"))
        .join(file))
}

/// Builds the program `name` of an earlier commit, and returns its path. Its source and builds are kept in the target
/// directory.
pub fn build_commit(root: &Path, commit: &str, name: &str, options: &[&str]) -> Result<PathBuf> {
    let source = check_out(root, commit)?;
    let status = Command::new("cargo")
        .args(["build", "--quiet", "--locked", "--bin", name])
        .args(options)
        .env("CARGO_TARGET_DIR", source.join("target"))
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CARGO_INCREMENTAL", "0")
        .current_dir(&source)
        .status()
        .context("cannot run cargo; is it in PATH?")?;
    ensure!(status.success(), "{name} of commit {commit} does not build");
    let file = format!("{name}{}", std::env::consts::EXE_SUFFIX);
    Ok(source.join("target").join("debug").join(file))
}

/// Checks out an earlier commit below the target directory, unless it is there, and returns its root.
fn check_out(root: &Path, commit: &str) -> Result<PathBuf> {
    let source = target_directory(root)?.join("releases").join(commit);
    if !source.join("Cargo.toml").exists() {
        // A checkout that failed has left a directory into which git would not clone.
        if source.join(".git").exists() {
            fs::remove_dir_all(&source)?;
        }
        println!("checking out and building commit {commit}");
        let git = |arguments: &[&str], paths: &[&Path]| {
            let status = Command::new("git").args(arguments).args(paths).status();
            let done = status.context("cannot run git; is it in PATH?")?.success();
            ensure!(
                done,
                "there is no commit {commit} here; fetch the whole history first"
            );
            Ok(())
        };
        git(
            &["clone", "--quiet", "--shared", "--no-checkout"],
            &[root, &source],
        )?;
        git(
            &["-C", &source.to_string_lossy(), "checkout", "--quiet", commit],
            &[],
        )?;
    }
    Ok(source)
}

/// Directory in which cargo builds the workspace at `root`.
pub fn target_directory(root: &Path) -> Result<PathBuf> {
    let metadata = MetadataCommand::new()
        .manifest_path(root.join("Cargo.toml"))
        .no_deps()
        .exec()
        .context("cannot ask cargo where it builds")?;
    Ok(metadata.target_directory.into())
}

/// Finds a program as a shell does.
pub fn in_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut candidates = std::env::split_paths(&path).map(|dir| dir.join(program));
    candidates.find(|candidate| candidate.is_file())
}

/// Whether the toolchain can build for `target`.
pub fn has_standard_library(target: &str) -> Result<bool> {
    let mut rustc = Command::new("rustc");
    let asked = rustc
        .args(["--print", "target-libdir", "--target", target])
        .output();
    let asked = asked.context("cannot run rustc; is it in PATH?")?;
    let folder = PathBuf::from(String::from_utf8_lossy(&asked.stdout).trim());
    let Ok(files) = fs::read_dir(folder) else {
        return Ok(false);
    };
    let mut names = files.flatten().map(|file| file.file_name());
    Ok(names.any(|name| name.to_string_lossy().starts_with("libstd-")))
}

/// Path of the library that shifts the wall clock of a process.
pub fn libfaketime() -> std::io::Result<PathBuf> {
    let folder = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let mut paths = [&folder, "/usr/lib64", "/usr/lib"]
        .into_iter()
        .map(|folder| Path::new(folder).join("faketime/libfaketimeMT.so.1"));
    paths.find(|path| path.exists()).ok_or_else(|| {
        std::io::Error::other("a wrong clock needs libfaketime; install the package `libfaketime`")
    })
}
