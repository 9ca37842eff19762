//! Check that each entry of the catalogue of problems has its row in `docs/errors.md`, and a test.

use std::path::Path;

use anyhow::{Context as _, Result};
use rivven_cluster::{HealthState, monitoring::ProblemKind};

use super::finding::Finding;
use crate::files::Files;

const DOCUMENT: &str = "docs/errors.md";

/// Line before the table of problems.
const MARKER: &str = "<!-- tidy: problems -->";

/// Doc comment of a test that provokes problems and follows their remedies. Their codes follow it.
const PROVOKES: &str = "/// Provokes and resolves ";

pub(super) fn check(root: &Path, files: &Files) -> Result<Vec<Finding>> {
    let text = std::fs::read_to_string(root.join(DOCUMENT)).context(DOCUMENT)?;
    let provoked: Vec<ProblemKind> = files.rust.iter().flat_map(|(_, text)| provoked(text)).collect();
    let untested = ProblemKind::ALL.iter().filter(|kind| !provoked.contains(kind));
    let untested = untested.map(|kind| {
        let code = kind.code();
        format!("no test provokes the problem `{code}` and follows its remedy; write one with `{PROVOKES}`{code}`.`")
    });
    Ok(compare_table(&text)
        .into_iter()
        .chain(untested)
        .map(Finding::fatal)
        .collect())
}

/// Problems that a test in `source` claims to provoke, if the file also names them outside of comments.
fn provoked(source: &str) -> Vec<ProblemKind> {
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code: String = code.collect();
    let claims = source.split(PROVOKES).skip(1).filter_map(|rest| {
        let (claim, item) = rest.split_once('\n')?;
        let attributes = item.split_once("fn ")?.0;
        (attributes.contains("test") && !attributes.contains("#[ignore")).then_some(claim)
    });
    let kinds = claims.flat_map(|claim| claim.split('`').filter_map(ProblemKind::from_code));
    let is_named =
        |kind: &ProblemKind| code.contains(kind.code()) || code.contains(&format!("ProblemKind::{kind:?}"));
    kinds.filter(is_named).collect()
}

/// Differences between the table of problems and the catalogue, in both directions.
fn compare_table(text: &str) -> Vec<String> {
    let table = text.split_once(MARKER).map_or("", |(_, rest)| rest).trim_start();
    let rows = table.lines().take_while(|line| line.starts_with('|'));
    let rows: Vec<&str> = rows.skip(2).collect();
    let expected: Vec<String> = ProblemKind::ALL.iter().map(|kind| row(*kind)).collect();
    let missing = expected.iter().filter(|row| !rows.contains(&row.as_str()));
    let missing = missing.map(|row| format!("the table of problems in {DOCUMENT} lacks this row:\n{row}"));
    let surplus = rows
        .iter()
        .filter(|row| !expected.iter().any(|expected| expected == *row));
    let surplus =
        surplus.map(|row| format!("{DOCUMENT} has a row that the catalogue of problems lacks:\n{row}"));
    missing.chain(surplus).collect()
}

fn row(kind: ProblemKind) -> String {
    let state = match kind.state() {
        HealthState::Healthy => "note",
        HealthState::Degraded => "degraded",
        HealthState::Unhealthy => "unhealthy",
    };
    format!(
        "| `{}` | {state} | {} | {} |",
        kind.code(),
        kind.cause(),
        kind.remedy()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_counts_only_on_a_test_that_runs_and_names_the_problem() {
        let source =
            |attribute: &str, body: &str| format!("{PROVOKES}`election`.\n{attribute}\nfn a() {{ {body} }}");
        let named = "ProblemKind::Election";
        assert_eq!(provoked(&source("#[test]", named)), [ProblemKind::Election]);
        assert_eq!(provoked(&source("#[test]", "")), []);
        assert_eq!(provoked(&source("", named)), []);
        assert_eq!(provoked(&source("#[test]\n#[ignore]", named)), []);
    }

    #[test]
    fn a_missing_or_changed_row_is_found() {
        let rows: Vec<String> = ProblemKind::ALL.iter().map(|kind| row(*kind)).collect();
        let text = format!("{MARKER}\n\n| Code |\n|---|\n{}\n\n| `other` |", rows.join("\n"));
        assert_eq!(compare_table(&text), [""; 0]);
        assert_eq!(compare_table(&text.replace("wait a moment", "wait")).len(), 2);
        assert_eq!(compare_table("").len(), rows.len());
    }
}
