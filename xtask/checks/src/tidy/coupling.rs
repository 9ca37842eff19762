//! Checks how much the crates use of one another beyond what they promise to users.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, Result};

use super::{
    finding::Finding,
    modules::{self, Source, scan::scan},
};
use crate::files::Files;

/// Page with a row for each ceiling.
const DOCUMENT: &str = "docs/architecture.md";

/// Crate that extends the name of another, but is promised whole.
const NO_PART: &str = "rivven_raft_store";

pub(super) fn check(root: &Path, files: &Files) -> Result<Vec<Finding>> {
    let text = std::fs::read_to_string(root.join(DOCUMENT)).context(DOCUMENT)?;
    Ok(compare(&text, files))
}

fn compare(text: &str, files: &Files) -> Vec<Finding> {
    let mut sources = modules::sources(files);
    sources.retain(|source| !source.is_test);
    let lines = sources.iter().flat_map(|source| source.text.lines());
    let hidden = lines.filter(|line| line.trim() == "#[doc(hidden)]").count();
    let counts = [
        (
            "paths imported from unpromised modules",
            unpromised(&sources).len(),
        ),
        ("uses of `#[doc(hidden)]`", hidden),
    ];
    let exceeded = counts.into_iter().filter_map(|(what, count)| {
        let row = text
            .lines()
            .find_map(|line| line.strip_prefix(&format!("| {what} |")));
        let ceiling = row.and_then(|rest| rest.trim_matches([' ', '|']).parse().ok());
        let ceiling: usize = ceiling.unwrap_or(0);
        (count > ceiling).then(|| {
            format!(
                "{count} {what}, and {DOCUMENT} allows {ceiling}: move the code to the crate of its subject"
            )
        })
    });
    exceeded.map(Finding::fatal).collect()
}

/// Paths that a `use` takes from a module of a part, unless the part's parent re-exports that module or item: at its
/// root, in one of its public modules, or in a module of another part that it re-exports.
fn unpromised(sources: &[Source<'_>]) -> BTreeSet<Vec<String>> {
    let name = |source: &Source<'_>| source.krate.replace('-', "_");
    let crates: BTreeSet<String> = sources.iter().map(name).collect();
    let mut imported = BTreeSet::new();
    let mut promised = BTreeSet::new();
    let mut reexported = Vec::new();
    for source in sources {
        for import in scan(source.text).uses {
            let Some(part) = import.path.first().filter(|part| *part != NO_PART).cloned() else {
                continue;
            };
            let Some(parent) = parent_of(&part).filter(|parent| crates.contains(*parent)) else {
                continue;
            };
            let own = name(source);
            let parent = parent.to_owned();
            if source.module.is_empty() && parent == own {
                promised.extend(import.path.last().map(|item| (part, item.clone())));
            } else if import.path.len() > 2 {
                if import.is_public {
                    reexported.push((source, parent, import.path.clone()));
                }
                imported.insert(import.path);
            }
        }
    }
    for (source, parent, path) in reexported {
        let own = name(source);
        let is_promised = if own == parent {
            is_documented(source, sources)
        } else {
            parent_of(&own) == Some(&parent) && promised.contains(&(own, source.module.clone()))
        };
        if is_promised {
            imported.remove(&path);
        }
    }
    imported.retain(|path| {
        let Some((part, names)) = path.split_first() else {
            return false;
        };
        !names
            .iter()
            .any(|name| promised.contains(&(part.clone(), name.clone())))
    });
    imported
}

/// Name that the name of a crate extends.
fn parent_of(krate: &str) -> Option<&str> {
    krate.rsplit_once('_').map(|(parent, _)| parent)
}

/// Whether the root of its crate declares `module` public, and does not hide it.
fn is_documented(module: &Source<'_>, sources: &[Source<'_>]) -> bool {
    let declaration = format!("pub mod {};", module.module);
    let is_root = |source: &&Source<'_>| source.krate == module.krate && source.module.is_empty();
    let before = sources
        .iter()
        .find(is_root)
        .and_then(|root| root.text.split_once(&declaration));
    before.is_some_and(|(before, _)| !before.trim_end().ends_with("#[doc(hidden)]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpromised_paths_and_hidden_items_are_counted_against_their_ceilings() {
        let file = |path: &str, text: &str| (format!("crates/{path}").into(), text.to_owned());
        let uses = "use a_part::{Root, open::X, inner::{Promised, One, Two}};\nuse a::b::C;\n";
        let files = Files {
            rust: vec![
                file("a/src/lib.rs", "pub use a_part::{open, inner::Promised};\n"),
                file("a-part/src/lib.rs", "#[doc(hidden)]\npub mod inner;\n"),
                file("b/src/lib.rs", uses),
                file(
                    "c/src/lib.rs",
                    "use a_part::inner::One;\n#[cfg(test)]\nmod tests;\n",
                ),
                file("c/src/tests.rs", "use a_part::inner::Three;\n"),
            ],
            markdown: Vec::new(),
        };
        let findings = |paths: usize, hidden: usize| {
            let text = format!(
                "| paths imported from unpromised modules | {paths} |\n| uses of `#[doc(hidden)]` | {hidden} |\n"
            );
            compare(&text, &files).len()
        };
        assert_eq!([findings(2, 1), findings(1, 1), findings(2, 0)], [0, 1, 1]);
    }

    #[test]
    fn a_reexport_below_the_root_is_a_promise_only_where_users_see_it() {
        let file = |path: &str, text: &str| (format!("crates/{path}").into(), text.to_owned());
        let root = "pub mod open;\n#[doc(hidden)]\npub mod hidden;\nmod private;\npub use a_two::shown;\n";
        let open = "pub use a_one::m::Open;\npub(crate) use a_one::m::Restricted;\nuse a_one::m::Used;\n";
        let files = Files {
            rust: vec![
                file("a/src/lib.rs", root),
                file("a/src/open.rs", open),
                file("a/src/hidden.rs", "pub use a_one::m::Hidden;\n"),
                file("a/src/private.rs", "pub use a_one::m::Private;\n"),
                file("a-two/src/shown.rs", "pub use a_one::m::Shown;\n"),
                file("a-two/src/inner.rs", "pub use a_one::m::Inner;\n"),
                file("b/src/lib.rs", "use a_one::m::{Open, Shown};\n"),
            ],
            markdown: Vec::new(),
        };
        let paths = unpromised(&modules::sources(&files));
        let items: Vec<_> = paths.iter().filter_map(|path| path.last()).collect();
        assert_eq!(items, ["Hidden", "Inner", "Private", "Restricted", "Used"]);
    }
}
