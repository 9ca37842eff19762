//! Checks of each manifest: its layer, the libraries that it uses, and its lints.

use std::path::Path;

use anyhow::Result;
use cargo_metadata::{DependencyKind, MetadataCommand};

use super::{crypto, finding::Finding, layers};

/// Packages with unsafe code: the replacement of `getrandom` in simulations, and the control of the allocator.
const WITH_UNSAFE: [&str; 2] = ["rivven-tests", "rivven-node"];

/// Libraries that only the packages which wrap them may use. `xtask` stands for all its packages.
const WRAPPED: [(&str, &[&str]); 18] = [
    ("aes-gcm", &["rivven-crypto"]),
    ("chacha20poly1305", &["rivven-crypto"]),
    ("ed25519-dalek", &["rivven-crypto"]),
    ("foca", &["xtask"]),
    ("hyper", &["rivven-admin", "rivven-node"]),
    ("ml-kem", &["rivven-crypto"]),
    ("openraft", &["rivven-raft-store", "rivven-raft", "xtask"]),
    ("opentelemetry", &["telemetry-example"]),
    ("p256", &["rivven-crypto"]),
    ("quinn", &["rivven-crypto", "rivven-transport", "xtask"]),
    ("rcgen", &["rivven-crypto", "rivven-transport-pki"]),
    ("redb", &["rivven-raft-store", "xtask"]),
    ("ring", &["rivven-crypto"]),
    (
        "rustls",
        &[
            "rivven-crypto",
            "rivven-transport-pki",
            "rivven-transport",
            "xtask",
        ],
    ),
    ("serde-saphyr", &["rivven-cluster-config", "rivven-node", "xtask"]),
    ("sha2", &["rivven-crypto"]),
    ("tokio-rustls", &["rivven-transport", "xtask"]),
    ("x25519-dalek", &["rivven-crypto"]),
];

pub(super) fn check(root: &Path) -> Result<Vec<Finding>> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let workspace = std::fs::read_to_string(root.join("Cargo.toml"))?;
    let mut findings = Vec::new();
    for package in &metadata.packages {
        let manifest = std::fs::read_to_string(&package.manifest_path)?;
        findings.extend(check_lints(&package.name, &manifest, &workspace));
        findings.extend(crypto::check(package));

        let mut used_folders = Vec::new();
        for dependency in &package.dependencies {
            if dependency.kind == DependencyKind::Development {
                continue;
            }
            findings.extend(check_library(&package.name, &dependency.name));
            if let Some(path) = &dependency.path {
                used_folders.push(path.strip_prefix(&metadata.workspace_root)?.as_std_path());
            }
        }
        let manifest_path = package.manifest_path.strip_prefix(&metadata.workspace_root)?;
        if let Some(folder) = manifest_path
            .parent()
            .filter(|folder| folder.starts_with("crates"))
        {
            findings.extend(layers::check(folder.as_std_path(), &used_folders));
        }
    }
    Ok(findings)
}

fn check_library(package: &str, library: &str) -> Option<Finding> {
    let (_, owners) = WRAPPED.iter().find(|(wrapped, _)| *wrapped == library)?;
    let user = if package.starts_with("xtask-") {
        "xtask"
    } else {
        package
    };
    let fault = format!("{package} uses {library}, which only {owners:?} may use");
    (!owners.contains(&user)).then(|| Finding::fatal(fault))
}

/// Checks that every crate inherits the lints of the workspace. [`WITH_UNSAFE`] must repeat them, to allow
/// unsafe code in one place.
fn check_lints(name: &str, manifest: &str, workspace: &str) -> Option<Finding> {
    if !WITH_UNSAFE.contains(&name) {
        let inherits = manifest.contains("[lints]\nworkspace = true");
        return (!inherits)
            .then(|| Finding::fatal(format!("{name}: Cargo.toml lacks `[lints] workspace = true`")));
    }
    let missing = workspace
        .split("\n[")
        .filter(|section| section.starts_with("workspace.lints."))
        .flat_map(str::lines)
        .map(|line| match line {
            "unsafe_code = \"forbid\"" => "unsafe_code = \"deny\"",
            line => line,
        })
        .filter(|line| line.contains(" = "))
        .find(|line| !manifest.lines().any(|there| there == *line))?;
    Some(Finding::fatal(format!(
        "{name}: Cargo.toml lacks the lint `{missing}` of the workspace"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lints_are_inherited_or_written_out_whole() {
        let workspace = "[x]\n\n[workspace.lints.rust]\nunsafe_code = \"forbid\"\na = \"warn\"\n\n[y]\n";
        let lacks = |name, manifest| check_lints(name, manifest, workspace).is_some();
        assert!(!lacks("a", "[lints]\nworkspace = true\n") && lacks("a", "[lints.rust]\na = \"warn\"\n"));
        let whole = "[lints.rust]\nunsafe_code = \"deny\"\na = \"warn\"\n";
        assert!(!lacks("rivven-node", whole));
        assert!(lacks("rivven-node", "[lints.rust]\nunsafe_code = \"deny\"\n"));
        assert!(lacks("rivven-node", "[lints.rust]\na = \"warn\"\n"));
    }

    #[test]
    fn a_wrapped_library_is_kept_to_its_crates() {
        assert!(check_library("rivven-log", "redb").is_some());
        assert!(check_library("rivven-raft-store", "redb").is_none());
        assert!(check_library("xtask-bench", "redb").is_none());
        assert!(check_library("rivven-log", "bytes").is_none());
    }
}
