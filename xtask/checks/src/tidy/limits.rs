//! Check that each row of the table of limits has a test that reaches it, and each such test a row.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, Result};

use super::finding::Finding;
use crate::files::Files;

const DOCUMENT: &str = "docs/operating/limits.md";

/// Line before the table of limits.
const MARKER: &str = "<!-- tidy: limits -->";

/// Doc comment of a test that reaches a limit and goes beyond it. The first cell of the row follows, in quotes.
const REACHES: &str = "/// Reaches the limit \"";

pub(super) fn check(root: &Path, files: &Files) -> Result<Vec<Finding>> {
    let text = std::fs::read_to_string(root.join(DOCUMENT)).context(DOCUMENT)?;
    let tested = files.rust.iter().flat_map(|(_, source)| reached(source));
    Ok(compare(&text, &tested.collect())
        .into_iter()
        .map(Finding::fatal)
        .collect())
}

/// Limits that the tests in `source` claim to reach. Ignored tests count, because `ci --long` runs them.
fn reached(source: &str) -> impl Iterator<Item = &str> {
    source.match_indices(REACHES).filter_map(|(at, _)| {
        let (name, item) = source.get(at + REACHES.len()..)?.split_once("\".\n")?;
        let attributes = item.split_once("fn ")?.0;
        (attributes.contains("#[test]") || attributes.contains("#[tokio::test")).then_some(name)
    })
}

/// Differences between the rows of the table and the tested limits, in both directions.
fn compare(text: &str, tested: &BTreeSet<&str>) -> Vec<String> {
    let table = text.split_once(MARKER).map_or("", |(_, rest)| rest).trim_start();
    let rows = table.lines().take_while(|line| line.starts_with('|')).skip(2);
    let listed: BTreeSet<&str> = rows
        .filter_map(|row| row.split('|').nth(1))
        .map(str::trim)
        .collect();
    let untested = listed.difference(tested).map(|name| {
        format!("{DOCUMENT}: no test reaches the limit \"{name}\"; write one with `{REACHES}{name}\".`")
    });
    let unlisted = tested
        .difference(&listed)
        .map(|name| format!("{DOCUMENT} lacks a row for the limit \"{name}\", which a test reaches"));
    untested.chain(unlisted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_without_a_test_and_a_test_without_a_row_are_found() {
        let source =
            format!("{REACHES}a\".\n{REACHES}b\".\n#[test]\nfn t() {{}}\n{REACHES}c\".\nfn helper() {{}}");
        let tested = reached(&source).collect();
        let page = |rows: &str| format!("{MARKER}\n\n| Limit |\n|---|\n{rows}\n\n| other |");
        assert_eq!(compare(&page("| a |\n| b |"), &tested), [""; 0]);
        assert_eq!(compare(&page("| a |\n| b |\n| c |"), &tested).len(), 1);
        assert_eq!(compare(&page("| a |"), &tested).len(), 1);
    }
}
