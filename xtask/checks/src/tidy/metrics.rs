//! Check that `docs/operating/metrics.md` has the definition of every metric, and no others.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, Result};
use rivven_admin::reported_metrics;

use super::finding::Finding;
use crate::files::Files;

const DOCUMENT: &str = "docs/operating/metrics.md";

/// Uses of metrics whose names are not constants, and so have no definition.
const UNDEFINED: [&str; 3] = ["counter!(\"", "gauge!(\"", "histogram!(\""];

/// Compares the definitions with the rows of the document, in both directions.
pub(super) fn check(root: &Path, files: &Files) -> Result<Vec<Finding>> {
    let text = std::fs::read_to_string(root.join(DOCUMENT)).context(DOCUMENT)?;
    let found: BTreeSet<&str> = text
        .lines()
        .filter(|line| line.starts_with("| `rivven_"))
        .collect();
    let rows: BTreeSet<String> = reported_metrics()
        .map(|(name, metric)| {
            let kind = metric.kind.as_str();
            let labels = metric.labels.join(", ");
            format!("| `{name}` | {kind} | {labels} | {} |", metric.help).replace("|  |", "| |")
        })
        .collect();
    let missing = rows.iter().filter(|row| !found.contains(row.as_str()));
    let missing = missing.map(|row| format!("{DOCUMENT} lacks the row: {row}"));
    let unknown = found.iter().filter(|row| !rows.contains(**row));
    let unknown = unknown.map(|row| format!("{DOCUMENT} has a row that no definition has: {row}"));
    let undefined = undefined(files);
    Ok(missing
        .chain(unknown)
        .chain(undefined)
        .map(Finding::fatal)
        .collect())
}

/// Files that report metrics without a definition.
fn undefined(files: &Files) -> impl Iterator<Item = String> {
    let sources = files.rust.iter().filter(|(path, text)| {
        let is_test = path.ends_with("tests.rs") || path.iter().any(|part| part == "tests");
        path.starts_with("crates") && !is_test && UNDEFINED.iter().any(|used| text.contains(used))
    });
    sources.map(|(path, _)| {
        format!(
            "{}: define this metric with `define_metrics!`, and use its constant",
            path.display()
        )
    })
}
