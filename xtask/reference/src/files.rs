//! Rust files of the repository.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;

/// Rust file with its text.
pub(crate) struct File {
    /// Path below the root of the repository.
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl File {
    /// Whether the file is part of a library or of `rivven-node`, and no test or example.
    pub(crate) fn is_product(&self) -> bool {
        let has = |name: &str| self.path.iter().any(|part| part == name);
        self.path.starts_with("crates") && has("src") && !has("tests") && !has("tests.rs")
    }
}

/// Rust files below `folder`, which is relative to the root of the repository.
pub(crate) fn below(folder: impl AsRef<Path>) -> Result<Vec<File>> {
    let root = xtask_support::root();
    let mut files = Vec::new();
    for entry in fs::read_dir(root.join(&folder))? {
        let entry = entry?;
        let path = folder.as_ref().join(entry.file_name());
        if entry.file_type()?.is_dir() {
            files.extend(below(path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(entry.path())?;
            files.push(File { path, text });
        }
    }
    Ok(files)
}
