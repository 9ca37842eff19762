//! `cargo xtask install`: installs the program and uses the library as users do outside this repository.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};

use crate::publishing;

/// Environment variables through which build scripts find C tools.
const TOOLS: [&str; 6] = ["CC", "CXX", "AR", "CMAKE", "HOST_CC", "TARGET_CC"];

/// Manifest of a user's program, in its own workspace.
const EMBEDDER: &str = r#"
[package]
name = "embedder"
version = "0.0.0"
edition = "2024"

[workspace]

[dependencies]
tokio = { version = "1", features = ["full"] }
"#;

/// Installs `rivven-node` from the last commit and from packages, runs its demo, and builds a program that depends on
/// `rivven-cluster` from each source.
///
/// Everything is built from scratch, with all C tools disabled. rustc still links with the system's linker driver on
/// targets that use one, but that compiles no C code of dependencies.
pub(crate) fn main(root: &Path) -> Result<()> {
    let work = tempfile::tempdir()?;
    let work = Work {
        root,
        dir: work.path(),
    };
    let url = format!("file://{}", root.display());
    let version = work.install("git", &["--git", &url, "rivven-node"])?;
    ensure!(version.contains('+'), "`{version}` does not name the commit");
    work.embed("git", &format!("rivven-cluster = {{ git = \"{url}\" }}"))?;
    let packages = work.packages()?;
    let node = packages.join(format!("rivven-node-{}", env!("CARGO_PKG_VERSION")));
    work.install("packages", &["--path", &node.to_string_lossy()])?;
    let version = env!("CARGO_PKG_VERSION");
    work.embed("packages", &format!("rivven-cluster = \"{version}\""))
}

struct Work<'a> {
    root: &'a Path,
    dir: &'a Path,
}

impl Work<'_> {
    /// Creates a `cargo` command with disabled C tools and a shared target directory. Without debug information, as in
    /// the workspace and the tutorial, the builds from both sources share most dependencies.
    fn cargo(&self, dir: &Path) -> Command {
        let mut cargo = Command::new("cargo");
        cargo
            .current_dir(dir)
            .envs(TOOLS.map(|tool| (tool, "false")))
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .env("CARGO_INCREMENTAL", "0")
            .env("CARGO_TARGET_DIR", self.dir.join("target"));
        cargo
    }

    /// Installs the program and runs its demo. Returns its `--version`.
    fn install(&self, source: &str, arguments: &[&str]) -> Result<String> {
        let installed = self.dir.join(source);
        let mut cargo = self.cargo(self.dir);
        cargo
            .args(["install", "--quiet", "--debug", "--root"])
            .arg(&installed)
            .args(arguments);
        run(&mut cargo)?;
        let program = installed.join("bin").join("rivven-node");
        run(Command::new(&program).arg("demo"))?;
        let version = String::from_utf8(Command::new(program).arg("--version").output()?.stdout)?;
        println!("{} installs from {source}, and its demo passes", version.trim());
        Ok(version)
    }

    /// Builds the example `embed` as a separate program, and again after an edit.
    #[expect(
        clippy::disallowed_methods,
        reason = "how long a build takes is wall-clock time"
    )]
    fn embed(&self, source: &str, dependency: &str) -> Result<()> {
        let program = self.dir.join(format!("embedder-{source}"));
        fs::create_dir_all(program.join("src"))?;
        fs::write(program.join("Cargo.toml"), format!("{EMBEDDER}{dependency}\n"))?;
        let main = program.join("src/main.rs");
        let example = "crates/rivven-cluster/examples/embed.rs";
        let text = fs::read_to_string(self.root.join(example))?;
        fs::write(&main, &text)?;
        let build = || run(self.cargo(&program).args(["build", "--quiet"]));
        build()?;
        fs::write(&main, format!("{text}// Edited.\n"))?;
        let edited = Instant::now();
        build()?;
        println!(
            "a program that depends on rivven-cluster from {source} builds, after an edit in {:.1} s",
            edited.elapsed().as_secs_f64()
        );
        Ok(())
    }

    /// Creates and unpacks packages, and makes cargo use them instead of the registry in and below the working
    /// directory.
    fn packages(&self) -> Result<PathBuf> {
        let target = self.dir.join("packaged");
        let mut cargo = self.cargo(self.root);
        cargo
            .args(publishing::PACKAGE.split(' '))
            .arg("--target-dir")
            .arg(&target);
        run(&mut cargo)?;
        let unpacked = self.dir.join("unpacked");
        fs::create_dir(&unpacked)?;
        let mut patches = String::from("[patch.crates-io]\n");
        for file in fs::read_dir(target.join("package"))? {
            let path = file?.path();
            let Some(stem) = path
                .extension()
                .filter(|end| *end == "crate")
                .and(path.file_stem())
            else {
                continue;
            };
            run(Command::new("tar")
                .arg("-xzf")
                .arg(&path)
                .arg("-C")
                .arg(&unpacked))?;
            let stem = stem.to_string_lossy();
            let (name, _) = stem.rsplit_once('-').context("a package without a version")?;
            patches += &format!("{name} = {{ path = '{}' }}\n", unpacked.join(&*stem).display());
        }
        fs::create_dir(self.dir.join(".cargo"))?;
        fs::write(self.dir.join(".cargo/config.toml"), patches)?;
        Ok(unpacked)
    }
}

fn run(command: &mut Command) -> Result<()> {
    let status = command
        .status()
        .with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An optimised build would take half an hour, so this asks Cargo for the settings that it would use.
    #[test]
    fn the_installed_program_is_stripped_of_its_symbols() {
        for profile in ["release", "dist"] {
            let output = Command::new("cargo")
                .args(["build", "-Zunstable-options", "--unit-graph"])
                .args(["--bin", "rivven-node", "--profile", profile])
                .env("RUSTC_BOOTSTRAP", "1")
                .current_dir(xtask_support::root())
                .output()
                .unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{stderr}");
            let graph: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            let program = graph.pointer("/roots/0").unwrap();
            let strip = graph.pointer(&format!("/units/{program}/profile/strip")).unwrap();
            assert!(strip.to_string().contains("symbols"), "{profile}: {strip}");
        }
    }
}
