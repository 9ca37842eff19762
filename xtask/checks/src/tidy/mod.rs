//! `cargo xtask tidy`: checks conventions that the compiler does not. A test runs them too.

mod bindings;
mod crypto;
mod dependencies;
mod docs;
mod file_names;
mod finding;
mod layers;
mod methods;
mod modules;
mod packages;
mod sizes;
mod sources;
mod tiers;
mod timers;

use std::path::Path;

use anyhow::Result;

use self::finding::Finding;
use crate::files::Files;

/// Allowed names at the top level of the repository, in addition to dotfiles.
const TOP_LEVEL: [&str; 8] = [
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "crates",
    "docs",
    "tests",
    "xtask",
];

/// Build output, which git ignores.
const BUILD_OUTPUT: &str = "target";

/// Runs all checks in the workspace at `root`.
pub(crate) fn check(root: &Path) -> Result<Vec<Finding>> {
    let files = Files::of(root)?;
    let mut findings = top_level(root)?;
    findings.extend(file_names::check(root)?);
    findings.extend(dependencies::check(root)?);
    findings.extend(packages::check(root)?);
    findings.extend(tiers::check(root)?);
    findings.extend(sources::check(&files));
    findings.extend(bindings::check(&files));
    findings.extend(timers::check(&files));
    findings.extend(methods::check(&files));
    findings.extend(modules::check(&files));
    findings.extend(sizes::check(root, &files)?);
    findings.extend(docs::check(root, &files));
    Ok(findings)
}

/// Prints all findings. Returns `false` if one of them is fatal.
pub(crate) fn report(root: &Path) -> Result<bool> {
    let findings = check(root)?;
    for finding in &findings {
        println!(
            "{}: {}",
            if finding.fatal { "error" } else { "warning" },
            finding.text
        );
    }
    let fatal = findings.iter().filter(|finding| finding.fatal).count();
    println!("tidy: {fatal} errors, {} warnings", findings.len() - fatal);
    Ok(fatal == 0)
}

fn top_level(root: &Path) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for entry in std::fs::read_dir(root)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let known = TOP_LEVEL.contains(&name.as_str()) || name.starts_with('.') || name == BUILD_OUTPUT;
        if !known {
            findings.push(Finding::fatal(format!(
                "{name}: does not belong at the top level"
            )));
        }
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workspace_is_tidy() {
        let root = xtask_support::root();
        let fatal: Vec<_> = check(root)
            .unwrap()
            .into_iter()
            .filter(|finding| finding.fatal)
            .collect();
        assert!(fatal.is_empty(), "{fatal:#?}");
    }
}
