//! Rust and Markdown files of a checkout, read into memory.

use std::path::{Path, PathBuf};

use anyhow::Result;

/// Text files of the repository, with paths relative to its root.
pub(crate) struct Files {
    pub(crate) rust: Vec<(PathBuf, String)>,
    pub(crate) markdown: Vec<(PathBuf, String)>,
}

impl Files {
    pub(crate) fn of(root: &Path) -> Result<Self> {
        let mut files = Self {
            rust: Vec::new(),
            markdown: Vec::new(),
        };
        files.read(root, &root.join("README.md"))?;
        for folder in ["crates", "docs", "tests", "xtask"] {
            files.read(root, &root.join(folder))?;
        }
        files.rust.sort();
        files.markdown.sort();
        Ok(files)
    }

    fn read(&mut self, root: &Path, path: &Path) -> Result<()> {
        if path.is_dir() {
            for entry in std::fs::read_dir(path)? {
                self.read(root, &entry?.path())?;
            }
            return Ok(());
        }
        let list = match path.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => &mut self.rust,
            Some("md") => &mut self.markdown,
            _ => return Ok(()),
        };
        let relative = path.strip_prefix(root).unwrap_or(path).to_owned();
        list.push((relative, std::fs::read_to_string(path)?));
        Ok(())
    }
}

/// Targets of `[text](target)` in Markdown, outside code blocks, without those of other sites.
pub(crate) fn links(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut fenced = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        }
        if fenced {
            continue;
        }
        let targets = line.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        found.extend(
            targets
                .map(|(target, _)| target)
                .filter(|target| !target.contains("://")),
        );
    }
    found
}
