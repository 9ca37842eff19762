//! Check that each package in `crates` is fit to publish.

use std::{fs, path::Path};

use anyhow::Result;
use cargo_metadata::Package;
use serde_json::Value;

use super::{docs, finding::Finding};
use crate::publishing::{LICENCE, Packages, README, with_absolute_links, with_relative_links};

/// Most keywords, and most categories, that crates.io accepts for a package.
const MAX_LABELS: usize = 5;
/// Longest keyword that crates.io accepts.
const MAX_KEYWORD_BYTES: usize = 20;

/// Categories that our packages may name. crates.io accepts only its own, so look a further one up there.
const CATEGORIES: [&str; 15] = [
    "algorithms",
    "asynchronous",
    "authentication",
    "command-line-utilities",
    "concurrency",
    "config",
    "cryptography",
    "data-structures",
    "database-implementations",
    "development-tools::testing",
    "filesystem",
    "network-programming",
    "no-std",
    "simulation",
    "web-programming::http-server",
];

/// Features whose items may change in any release, and which docs.rs therefore must not show.
const INTERNAL_FEATURES: [&str; 2] = ["fuzzing", "simulation"];

const RUN_FIX: &str = "run `cargo xtask fix-packages`";

pub(super) fn check(root: &Path) -> Result<Vec<Finding>> {
    let packages = Packages::of(root)?;
    let licence = fs::read_to_string(root.join(LICENCE))?;
    let mut findings = Vec::new();
    for published in &packages.published {
        let folder = &published.folder;
        let package = &published.package;
        let mut faults = shared_settings(package, &packages);
        faults.extend(labels(package));
        faults.extend(docs_rs(package));
        let manifest = folder.join("Cargo.toml");
        let in_manifest = |fault| Finding::fatal(format!("{}: {fault}", manifest.display()));
        findings.extend(faults.into_iter().map(in_manifest));
        findings.extend(licence_text(root, folder, &licence));
        findings.extend(readme(root, folder, packages.repository()));
    }
    for tool in &packages.tools {
        if !tool.publish.as_ref().is_some_and(Vec::is_empty) {
            findings.push(Finding::fatal(format!(
                "{}: only the packages in `crates` are published; set `publish = false`",
                tool.name
            )));
        }
    }
    if packages.repository().is_none() {
        findings.push(Finding::warning(
            "Cargo.toml: `repository` is empty, so the READMEs' links would not work on docs.rs; see docs/publishing.md",
        ));
    }
    Ok(findings)
}

/// Checks the settings that all packages share with the workspace.
fn shared_settings(package: &Package, packages: &Packages) -> Vec<String> {
    let rust_version = package.rust_version.as_ref();
    let settings = [
        ("version", Some(package.version.to_string())),
        (
            "rust-version",
            rust_version.map(|version| format!("{}.{}", version.major, version.minor)),
        ),
        ("license", package.license.clone()),
        ("repository", package.repository.clone()),
    ];
    let mut faults = Vec::new();
    for (key, value) in settings {
        let shared = packages.shared(key).unwrap_or_default();
        if value.as_deref() != Some(shared) {
            faults.push(format!("set `{key}.workspace = true`"));
        }
    }
    faults
}

/// Checks the description, the keywords and the categories.
fn labels(package: &Package) -> Vec<String> {
    let mut faults = Vec::new();
    if package.description.is_none() {
        faults.push("add a `description`".to_owned());
    }
    for (key, labels) in [
        ("keywords", &package.keywords),
        ("categories", &package.categories),
    ] {
        if !(1..=MAX_LABELS).contains(&labels.len()) {
            faults.push(format!("give it 1 to {MAX_LABELS} `{key}`"));
        }
    }
    for keyword in &package.keywords {
        let is_valid = keyword.len() <= MAX_KEYWORD_BYTES
            && keyword.starts_with(|first: char| first.is_ascii_alphanumeric())
            && keyword
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if !is_valid {
            faults.push(format!(
                "write the keyword `{keyword}` with 1 to {MAX_KEYWORD_BYTES} letters, digits and inner hyphens"
            ));
        }
    }
    for category in &package.categories {
        if !CATEGORIES.contains(&category.as_str()) {
            faults.push(format!("the category `{category}` is not among {CATEGORIES:?}"));
        }
    }
    faults
}

/// Checks the features with which docs.rs builds the package. Without a setting, it omits the optional ones.
fn docs_rs(package: &Package) -> Vec<String> {
    let setting = |key| package.metadata.pointer(&format!("/docs/rs/{key}"));
    let shown: Vec<&str> = if setting("all-features") == Some(&Value::Bool(true)) {
        package.features.keys().map(String::as_str).collect()
    } else if let Some(Value::Array(features)) = setting("features") {
        features.iter().filter_map(Value::as_str).collect()
    } else {
        return vec![
            "add `[package.metadata.docs.rs]` with `all-features = true`, or with `features`".to_owned(),
        ];
    };
    let is_public = |name: &&str| package.features.contains_key(*name) && !INTERNAL_FEATURES.contains(name);
    let fault = |name| {
        format!("docs.rs would enable `{name}`, which is no public feature; list the others in `features`")
    };
    shown
        .into_iter()
        .filter(|name| !is_public(name))
        .map(fault)
        .collect()
}

fn licence_text(root: &Path, folder: &Path, licence: &str) -> Option<Finding> {
    let path = folder.join(LICENCE);
    let file = root.join(&path);
    let is_copy = !file.is_symlink() && fs::read_to_string(&file).is_ok_and(|text| text == licence);
    let fault = format!("{}: must be a copy of {LICENCE}; {RUN_FIX}", path.display());
    (!is_copy).then(|| Finding::fatal(fault))
}

/// Checks that the README exists, and that its links to files name `repository` and have a target.
fn readme(root: &Path, folder: &Path, repository: Option<&str>) -> Vec<Finding> {
    let path = folder.join(README);
    let at = path.display();
    let Ok(text) = fs::read_to_string(root.join(&path)) else {
        return vec![Finding::fatal(format!("{at}: each package needs this file"))];
    };
    let Some(repository) = repository else {
        return Vec::new();
    };
    if with_absolute_links(&text, folder, repository) != text {
        let fault = format!("{at}: a relative link does not work on docs.rs; {RUN_FIX}");
        return vec![Finding::fatal(fault)];
    }
    docs::check_file(root, &path, &with_relative_links(&text, folder, repository))
}

#[cfg(test)]
mod tests;
