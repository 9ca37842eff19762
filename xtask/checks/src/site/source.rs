//! Source of the site: a copy of `docs`, and of the files of the repository that its pages link to.
//!
//! A link such as `../crates/rivven-log/README.md` works on a code host, but mdBook builds only one folder. So the
//! copy has such files in the folder `repository`, and the site needs no network. A program becomes a page with one
//! block of code.

use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path};

use anyhow::{Context as _, Result, ensure};

use super::{
    paths::{files_below, resolve},
    tables::Tables,
};
use crate::files::links;

const DOCS: &str = "docs/";
const SUMMARY: &str = "docs/SUMMARY.md";

/// Page below which the table of contents lists the other files of the repository.
const README: &str = "README.md";

/// Writes the source of the site to the folder `book`.
pub(super) fn write(root: &Path, book: &Path, mut tables: Tables) -> Result<()> {
    let manual = files_below(&root.join(DOCS))?;
    let mut pending: Vec<String> = manual.iter().map(|file| format!("{DOCS}{file}")).collect();
    let mut summary = fs::read_to_string(root.join(SUMMARY)).context(SUMMARY)?;
    let listed = links(&summary);
    for page in manual.iter().filter(|file| has_extension(file, &["md"])) {
        ensure!(
            page == "SUMMARY.md" || listed.contains(&page.as_str()),
            "{DOCS}{page} is missing in {SUMMARY}"
        );
    }

    pending.push(README.to_owned());
    let mut copied = BTreeSet::new();
    while let Some(file) = pending.pop() {
        if copied.insert(file.clone()) {
            let linked = copy(root, &file, book, &mut tables)
                .with_context(|| format!("cannot copy {file} into the site"))?;
            pending.extend(linked);
        }
    }
    tables.ensure_all_shown()?;

    writeln!(summary, "- [Files of the repository]({})", site_path(README))?;
    for file in copied
        .iter()
        .filter(|file| is_extra_page(file) && *file != README)
    {
        let title = file.trim_start_matches("crates/");
        writeln!(summary, "  - [{title}]({})", site_path(file))?;
    }
    Ok(fs::write(book.join(site_path(SUMMARY)), summary)?)
}

/// Copies `file` into `book`, and returns the files that it links to.
fn copy(root: &Path, file: &str, book: &Path, tables: &mut Tables) -> Result<Vec<String>> {
    let from = root.join(file);
    let to = book.join(site_path(file));
    fs::create_dir_all(to.parent().unwrap_or(book))?;
    if has_extension(file, &["md"]) {
        let text = tables.insert_into(&fs::read_to_string(from)?)?;
        fs::write(to, with_site_links(file, &text))?;
        return Ok(links(&text)
            .into_iter()
            .map(|link| resolve(file, link).0)
            .collect());
    }
    if is_extra_page(file) {
        let language = if has_extension(file, &["rs"]) {
            "rust"
        } else {
            "text"
        };
        let text = fs::read_to_string(from)?;
        fs::write(to, format!("# {file}\n\n`````{language}\n{text}`````\n"))?;
    } else {
        fs::copy(from, to)?;
    }
    Ok(Vec::new())
}

/// Points the links of `text`, the content of `page`, at the copies of their targets.
fn with_site_links(page: &str, text: &str) -> String {
    let to_top = "../".repeat(site_path(page).matches('/').count());
    let mut rewritten = text.to_owned();
    for link in links(text) {
        let (file, anchor) = resolve(page, link);
        if page.starts_with(DOCS) && file.starts_with(DOCS) {
            continue;
        }
        let anchor = anchor.map(|anchor| format!("#{anchor}")).unwrap_or_default();
        let target = format!("]({to_top}{}{anchor})", site_path(&file));
        rewritten = rewritten.replace(&format!("]({link})"), &target);
    }
    rewritten
}

/// Path of the copy of `file`, relative to the source of the site.
fn site_path(file: &str) -> String {
    match file.strip_prefix(DOCS) {
        Some(inner) => inner.to_owned(),
        None if is_extra_page(file) && !has_extension(file, &["md"]) => format!("repository/{file}.md"),
        None => format!("repository/{file}"),
    }
}

/// Whether `file` becomes a page, although it is outside of `docs`.
fn is_extra_page(file: &str) -> bool {
    !file.starts_with(DOCS) && !has_extension(file, &["png", "svg"])
}

fn has_extension(file: &str, extensions: &[&str]) -> bool {
    file.rsplit_once('.')
        .is_some_and(|(_, end)| extensions.contains(&end))
}
