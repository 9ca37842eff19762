//! Check that no two names in a folder differ only in case. A checkout on macOS or Windows would keep only one of them.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::Result;

use super::finding::Finding;

/// Folders that are not checked out: those of git and of cargo.
const SKIPPED: [&str; 2] = [".git", "target"];

/// Checks `folder` and all folders below it.
pub(super) fn check(folder: &Path) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let mut names = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() && !SKIPPED.contains(&name.as_str()) {
            findings.extend(check(&entry.path())?);
        }
        if let Some(other) = names.insert(name.to_lowercase(), name) {
            findings.push(Finding::fatal(format!(
                "{}: differs from {other} only in case, which breaks a checkout on macOS and Windows; rename one",
                entry.path().display()
            )));
        }
    }
    Ok(findings)
}

// Other systems cannot create such a pair.
#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_folders_that_differ_only_in_case_are_found() {
        for (paths, expected) in [
            (["docs/SECURITY.md", "docs/security.md"], 1),
            (["Docs/a.md", "docs/b.md"], 1),
            (["a/README.md", "b/readme.md"], 0),
            (["target/A", "target/a"], 0),
        ] {
            let root = tempfile::tempdir().unwrap();
            for path in paths {
                let file = root.path().join(path);
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            assert_eq!(check(root.path()).unwrap().len(), expected, "{paths:?}");
        }
    }
}
