//! Tests that the reference promises nothing untested or unused, and omits no metric.

use std::collections::BTreeSet;

use rivven_cluster_runtime::ProblemKind;
use rivven_types::codes;

use crate::{
    errors,
    files::{self, File},
    limits,
};

/// Doc comment of a test that reaches a limit and goes beyond it. The first cell of the row follows, in quotes.
const REACHES: &str = "/// Reaches the limit \"";

/// Doc comment of a test that provokes findings and follows their remedies. Their codes follow it.
const PROVOKES: &str = "/// Provokes and resolves ";

fn sources() -> Vec<File> {
    let folders = ["crates", "tests", "xtask/scenarios"];
    folders
        .into_iter()
        .flat_map(|folder| files::below(folder).unwrap())
        .collect()
}

fn without_comments(source: &str) -> String {
    let lines = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    Vec::from_iter(lines).join("\n")
}

fn constant_of(code: &str) -> String {
    code.to_uppercase().replace('-', "_")
}

/// Limits that the tests in `source` claim to reach. Ignored tests count, because `ci --long` runs them.
fn reached(source: &str) -> impl Iterator<Item = &str> {
    source.match_indices(REACHES).filter_map(|(at, _)| {
        let (name, item) = source.get(at + REACHES.len()..)?.split_once("\".\n")?;
        let attributes = item.split_once("fn ")?.0;
        (attributes.contains("#[test]") || attributes.contains("#[tokio::test")).then_some(name)
    })
}

/// Findings that a test in `source` claims to provoke, if the file also names them outside of comments.
fn provoked(source: &str) -> Vec<&str> {
    let claims = source.split(PROVOKES).skip(1).filter_map(|rest| {
        let (claim, item) = rest.split_once('\n')?;
        let attributes = item.split_once("fn ")?.0;
        (attributes.contains("test") && !attributes.contains("#[ignore")).then_some(claim)
    });
    let statements = without_comments(source);
    let is_named = |code: &&str| {
        let variant = ProblemKind::from_code(code).map(|kind| format!("ProblemKind::{kind:?}"));
        let mut names = [(*code).to_owned(), constant_of(code)].into_iter().chain(variant);
        names.any(|name| statements.contains(&name))
    };
    let codes = claims.flat_map(|claim| claim.split('`').skip(1).step_by(2));
    codes.filter(is_named).collect()
}

#[test]
fn the_product_uses_every_code_of_the_table() {
    let mut words = BTreeSet::new();
    for file in sources().into_iter().filter(File::is_product) {
        let statements = without_comments(&file.text);
        if file.path.starts_with("crates/rivven-hashring") {
            // This crate does not depend on the table, and spells its codes out.
            words.extend(statements.split('"').map(constant_of));
        } else if !file.path.starts_with("crates/rivven-types") {
            let is_gap = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';
            words.extend(statements.split(is_gap).map(str::to_owned));
        }
    }
    let unused = Vec::from_iter(codes::all().filter(|code| !words.contains(&constant_of(code.as_str()))));
    assert!(unused.is_empty(), "nothing returns these codes: {unused:?}");
}

#[test]
fn each_limit_has_a_test_that_reaches_it_and_each_such_test_a_row() {
    let sources = sources();
    let tested = BTreeSet::from_iter(sources.iter().flat_map(|file| reached(&file.text)));
    let rows = limits::ENFORCED.lines().skip(2);
    let listed = BTreeSet::from_iter(rows.map(|row| row.split('|').nth(1).unwrap().trim()));
    let different = Vec::from_iter(listed.symmetric_difference(&tested));
    assert!(
        different.is_empty(),
        "these limits lack a row, or a test with `{REACHES}NAME\".`: {different:?}"
    );
}

#[test]
fn each_finding_has_a_test_that_provokes_it_and_follows_its_remedy() {
    let sources = sources();
    let tested = BTreeSet::from_iter(sources.iter().flat_map(|file| provoked(&file.text)));
    let codes = errors::finding_kinds().map(|kind| kind.code);
    let untested = Vec::from_iter(codes.filter(|code| !tested.contains(code)));
    assert!(
        untested.is_empty(),
        "these findings lack a test with `{PROVOKES}`CODE`.`: {untested:?}"
    );
}

#[test]
fn every_metric_has_a_definition() {
    for file in sources().into_iter().filter(File::is_product) {
        for literal_name in ["counter!(\"", "gauge!(\"", "histogram!(\""] {
            assert!(
                !file.text.contains(literal_name),
                "{}: define the metric with `define_metrics!`, and use its constant",
                file.path.display()
            );
        }
    }
}

#[test]
fn a_finding_counts_only_on_a_test_that_runs_and_names_it() {
    let source =
        |attribute: &str, body: &str| format!("{PROVOKES}`election`.\n{attribute}\nfn a() {{ {body} }}");
    let named = "ProblemKind::Election";
    assert_eq!(provoked(&source("#[test]", named)), ["election"]);
    assert!(provoked(&source("#[test]", "")).is_empty());
    assert!(provoked(&source("", named)).is_empty());
    assert!(provoked(&source("#[test]\n#[ignore]", named)).is_empty());
}

#[test]
fn a_limit_counts_only_on_a_test() {
    let source = |attribute: &str| format!("{REACHES}a\".\n{REACHES}b\".\n{attribute}\nfn a() {{}}");
    assert_eq!(Vec::from_iter(reached(&source("#[test]"))), ["a", "b"]);
    assert_eq!(reached(&source("")).count(), 0);
}
