//! Paths of the files of the site, and of the targets of their links.

use std::{fs, path::Path};

use anyhow::Result;

/// Paths of all files below `folder`, relative to it, with `/` as the separator.
pub(super) fn files_below(folder: &Path) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() {
            let inner = files_below(&entry.path())?;
            files.extend(inner.iter().map(|file| format!("{name}/{file}")));
        } else {
            files.push(name);
        }
    }
    files.sort();
    Ok(files)
}

/// Path and anchor that `link` names in the file `page`. The path begins with `..` if the link leaves the tree.
pub(super) fn resolve<'a>(page: &str, link: &'a str) -> (String, Option<&'a str>) {
    let (file, anchor) = link
        .split_once('#')
        .map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    if file.is_empty() {
        return (page.to_owned(), anchor);
    }
    let mut path: Vec<&str> = page.split('/').collect();
    path.pop();
    for name in file.split('/') {
        match name {
            "." => {}
            ".." if path.last().is_some_and(|last| *last != "..") => {
                path.truncate(path.len().saturating_sub(1))
            }
            name => path.push(name),
        }
    }
    (path.join("/"), anchor)
}
