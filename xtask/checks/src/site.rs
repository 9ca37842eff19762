//! `cargo xtask site`: builds the manual in `docs` as a site with search and with the generated tables, and checks the
//! links of the result.

mod html;
mod paths;
mod source;
mod tables;

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program::{self, packages};

use self::tables::Tables;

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
    let tables = Tables::generate(root, &site.join("tables"))?;
    source::write(root, &book, tables)?;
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

#[cfg(test)]
mod tests;
