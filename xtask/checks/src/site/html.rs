//! Check of the built site: each link and picture must have its file, and each anchor its element.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::Result;

use super::paths::{files_below, resolve};

/// Describes each link of the site in `folder` that leads nowhere. Links to other sites are not followed.
pub(super) fn broken_links(folder: &Path) -> Result<Vec<String>> {
    let files = files_below(folder)?;
    let mut pages = BTreeMap::new();
    for file in files
        .iter()
        .filter(|file| Path::new(file).extension() == Some("html".as_ref()))
    {
        pages.insert(file, fs::read_to_string(folder.join(file))?);
    }
    let ids: BTreeMap<&String, BTreeSet<&str>> = pages
        .iter()
        .map(|(page, html)| (*page, attributes(html, "id").collect()))
        .collect();

    let mut broken = Vec::new();
    for (page, html) in &pages {
        let links = attributes(html, "href").chain(attributes(html, "src"));
        for link in links.filter(|link| !link.contains(':')) {
            let (file, anchor) = resolve(page, link);
            let has_element = |anchor| ids.get(&file).is_some_and(|ids| ids.contains(anchor));
            if !files.contains(&file) {
                broken.push(format!("{page}: {link}: no such file"));
            } else if !anchor.is_none_or(has_element) {
                broken.push(format!("{page}: {link}: no such anchor"));
            }
        }
    }
    Ok(broken)
}

/// Values of the attribute `name` in the tags of `html`. In text, mdBook escapes each `<`.
fn attributes<'a>(html: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let start = format!(" {name}=\"");
    let tags = html.split('<').skip(1).filter_map(|rest| rest.split('>').next());
    tags.filter_map(move |tag| tag.split_once(&start)?.1.split('"').next())
}
