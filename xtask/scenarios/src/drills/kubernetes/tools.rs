//! Installation of the programs that a Kubernetes cluster consists of, below the target directory.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xtask_support::program::{self, packages};

/// Packages from conda-forge. They depend on the kubelet, runc and the network plugins.
const PACKAGES: [&str; 7] = [
    "buildah",
    "coredns",
    "etcd",
    "jq",
    "kubernetes-client=1.34",
    "kubernetes-server=1.34",
    "netavark",
];

/// Package from Debian, unpacked without being installed.
const DEBIAN_PACKAGE: &str = "containerd";

/// Installs the programs, unless they are there. Returns their directory.
pub(super) fn install(root: &Path) -> Result<PathBuf> {
    let dir = program::target_directory(root)?.join("kubernetes");
    packages::unpack(&dir, &PACKAGES, &[DEBIAN_PACKAGE])?;
    Ok(dir)
}
