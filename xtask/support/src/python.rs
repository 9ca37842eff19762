//! Python packages below the target directory, and `cargo xtask python`, which checks the Python files.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::program;

const RUFF: &str = "ruff==0.17.8";
const MYPY: &str = "mypy==2.5.0";

/// Library for which `cargo xtask tooz` has a driver. mypy checks the driver against its types.
pub const TOOZ: &str = "tooz==9.2.0";

/// File without type annotations, which follows the text of a specification.
const UNTYPED: &str = "crates/rivven-hashring/spec/vectors.py";

/// Settings of a check that needs Python.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Args {
    /// Fail without Python and its package registry, instead of skipping the check.
    #[arg(long)]
    require: bool,
}

/// Installed package.
#[derive(Debug)]
pub struct Package(PathBuf);

impl Package {
    /// Installs `name==version`, unless it is there. `None` if that fails and the check may be skipped.
    pub fn install(root: &Path, package: &str, args: Args) -> Result<Option<Self>> {
        match Self::require(root, package) {
            Ok(package) => Ok(Some(package)),
            Err(error) if args.require => Err(error),
            Err(error) => {
                println!("skipped: {error:#}");
                Ok(None)
            }
        }
    }

    /// Installs `name==version`, unless it is there.
    pub fn require(root: &Path, package: &str) -> Result<Self> {
        let dir = program::target_directory(root)?.join(package.replace("==", "-"));
        install(package, &dir)?;
        Ok(Self(dir))
    }

    /// Directory of the package, for `PYTHONPATH`.
    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// Command that runs a module of the package.
    pub fn module(&self, name: &str) -> Command {
        let mut python = Command::new("python3");
        python.env("PYTHONPATH", &self.0).args(["-m", name]);
        python
    }
}

fn install(package: &str, dir: &Path) -> Result<()> {
    // pip creates the directory only once it has everything.
    if dir.exists() {
        return Ok(());
    }
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]);
    pip.arg("--target").arg(dir).arg(package);
    let installed = pip.output().context("cannot run python3; is it in PATH?")?;
    let said = String::from_utf8_lossy(&installed.stderr);
    ensure!(
        installed.status.success(),
        "pip cannot install {package}: {}",
        said.trim()
    );
    Ok(())
}

/// Checks the format, the lints and the types of all Python files of the repository.
pub fn check(root: &Path, args: Args) -> Result<()> {
    let (Some(ruff), Some(mypy), Some(tooz)) = (
        Package::install(root, RUFF, args)?,
        Package::install(root, MYPY, args)?,
        Package::install(root, TOOZ, args)?,
    ) else {
        return Ok(());
    };
    let mut git = Command::new("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard", "*.py"]);
    let listed = git
        .current_dir(root)
        .output()
        .context("cannot run git; is it in PATH?")?;
    let listed = String::from_utf8(listed.stdout)?;
    let files: Vec<_> = listed.lines().filter(|file| *file != UNTYPED).collect();
    ensure!(!files.is_empty(), "git lists no Python files; is this a clone?");
    for (package, line) in [
        (&ruff, "ruff format --no-cache --line-length 110 --diff"),
        (&ruff, "ruff check --no-cache"),
        (&mypy, "mypy --strict"),
    ] {
        let mut words = line.split(' ');
        let mut command = package.module(words.next().unwrap_or_default());
        command.env("PYTHONPATH", env::join_paths([package.dir(), tooz.dir()])?);
        command.env("MYPY_CACHE_DIR", mypy.0.join("cache"));
        let status = command.args(words).args(&files).current_dir(root).status()?;
        ensure!(status.success(), "`{line}` has failed");
    }
    Ok(())
}
