//! `cargo xtask manifests`: checks the Kubernetes manifests against the schemas of Kubernetes.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::python::{Args, Package};

/// Python package with the schemas of all versions.
const VALIDATOR: &str = "kubernetes-validate==1.37.0";
/// Oldest and newest version of Kubernetes for which the manifests are checked.
const VERSIONS: [&str; 2] = ["1.29.0", "1.37.0"];
/// Manifests with the objects of Kubernetes itself.
const MANIFEST: &str = "docs/kubernetes/rivven.yaml";

/// Checks the manifests. `cargo xtask cluster-test pods` runs them.
pub(crate) fn main(root: &Path, args: Args) -> Result<()> {
    let Some(validator) = Package::install(root, VALIDATOR, args)? else {
        return Ok(());
    };
    for version in VERSIONS {
        let mut check = validator.module("kubernetes_validate");
        check
            .args(["--strict", "--quiet"])
            .args(["--kubernetes-version", version, MANIFEST])
            .current_dir(root);
        ensure!(
            check.status()?.success(),
            "{MANIFEST} is not valid for Kubernetes {version}"
        );
        println!("{MANIFEST} is valid for Kubernetes {version}");
    }
    Ok(())
}
