//! `cargo xtask site`: builds the manual in `docs` as a site with search, and checks the links of the result.

mod html;
mod source;

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

use crate::program::{self, packages};

const MDBOOK_VERSION: &str = "0.5";

pub(crate) fn main(root: &Path) -> Result<()> {
    let target = program::target_directory(root)?;
    let tools = target.join(format!("mdbook-{MDBOOK_VERSION}"));
    packages::unpack(&tools, &[&format!("mdbook={MDBOOK_VERSION}")], &[])?;

    let site = target.join("site");
    if site.exists() {
        fs::remove_dir_all(&site)?;
    }
    let book = site.join("source");
    let built = site.join("html");
    source::write(root, &book)?;
    let output = Command::new(tools.join("bin/mdbook"))
        .arg("build")
        .arg(&book)
        .arg("--dest-dir")
        .arg(&built)
        .env("MDBOOK_LOG", "warn")
        .output()
        .context("cannot run the mdbook of conda-forge")?;
    // A warning mostly means lost text: mdBook takes `<name>` outside of backticks for a tag.
    let warnings = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && warnings.is_empty(),
        "mdbook reports:\n{warnings}"
    );

    let broken = html::broken_links(&built)?;
    ensure!(
        broken.is_empty(),
        "the site has broken links:\n{}",
        broken.join("\n")
    );
    println!(
        "all links have a target; open {}",
        built.join("index.html").display()
    );
    Ok(())
}

/// Paths of all files below `folder`, relative to it, with `/` as the separator.
fn files_below(folder: &Path) -> Result<Vec<String>> {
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
fn resolve<'a>(page: &str, link: &'a str) -> (String, Option<&'a str>) {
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

#[cfg(test)]
mod tests;
