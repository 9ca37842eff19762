//! Installation of the programs that a Kubernetes cluster consists of, below the target directory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::program;

/// Packages from conda-forge. They depend on the kubelet, runc and the network plugins.
const PACKAGES: [&str; 6] = [
    "buildah",
    "coredns",
    "etcd",
    "kubernetes-client=1.34",
    "kubernetes-server=1.34",
    "netavark",
];

/// Package from Debian, unpacked without being installed.
const DEBIAN_PACKAGE: &str = "containerd";

/// Installs the programs, unless they are there. Returns their directory.
pub(super) fn install(root: &Path) -> Result<PathBuf> {
    let dir = program::target_directory(root)?.join("kubernetes");
    let complete = dir.join("complete");
    if complete.exists() {
        return Ok(dir);
    }
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    let mut micromamba = Command::new("micromamba");
    micromamba.args([
        "create",
        "--yes",
        "--quiet",
        "--channel",
        "conda-forge",
        "--prefix",
    ]);
    run(micromamba.arg(&dir).args(PACKAGES))?;
    let debian = dir.join("debian");
    fs::create_dir(&debian)?;
    let download = || {
        run(Command::new("apt-get")
            .args(["download", DEBIAN_PACKAGE])
            .current_dir(&debian))
    };
    if download().is_err() {
        // New systems have no list of packages.
        run(Command::new("apt-get").args(["update"]))?;
        download()?;
    }
    let mut files = fs::read_dir(&debian)?.flatten().map(|entry| entry.path());
    let package = files.find(|path| path.extension().is_some_and(|end| end == "deb"));
    let package = package.context("apt-get has downloaded nothing")?;
    run(Command::new("dpkg-deb")
        .arg("--extract")
        .arg(package)
        .arg(&debian))?;
    fs::write(complete, "")?;
    Ok(dir)
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .with_context(|| format!("cannot run {program}; is it in PATH?"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed: {}", said.trim());
    Ok(())
}
