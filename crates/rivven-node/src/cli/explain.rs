//! `rivven-node explain`: describes the code of an error or a finding. Needs no node.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use rivven_cluster::{
    HealthState,
    monitoring::ProblemKind,
    services::{FindingCommand, FindingKind},
};
use rivven_types::{Code, Retry, codes, internal::without_links};
use serde::Serialize;

use super::{
    failure::Failure,
    output::{Output, joined, table},
};

/// Greatest number of typing errors in a code that is suggested.
const MAX_TYPOS: usize = 2;
/// Maximum number of suggestions.
const MAX_SIMILAR: usize = 5;

#[derive(Clone, Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Code, such as `no-leader` or `error[no-leader]`. Default: list all codes.
    code: Option<String>,
    /// Print one line of JSON for each code.
    #[arg(long)]
    json: bool,
}

/// Error and finding with one code; at least one of the two.
#[derive(Clone, Copy, Default)]
struct Row {
    error: Option<Code>,
    finding: Option<FindingKind>,
}

/// Row as JSON. The code of a finding alone has no class, and nothing that follows from the class.
#[derive(Serialize)]
struct RowBody {
    code: &'static str,
    class: Option<&'static str>,
    http_status: Option<u16>,
    exit_code: Option<u8>,
    retry: Option<&'static str>,
    cases: Vec<CaseBody>,
    finding: Option<FindingBody>,
}

#[derive(Serialize)]
struct CaseBody {
    meaning: String,
    remedy: String,
}

#[derive(Serialize)]
struct FindingBody {
    state: HealthState,
    meaning: String,
    remedy: String,
    command: String,
}

pub(crate) fn run(args: &ExplainArgs, out: &mut Output) -> Result<(), Failure> {
    let rows = rows();
    let Some(typed) = &args.code else {
        list(&rows, args.json, out);
        return Ok(());
    };
    let wanted = normalized(typed);
    let Some((&name, row)) = rows.get_key_value(wanted.as_str()) else {
        return Err(unknown(typed, &wanted, rows.into_keys()));
    };
    let body = row.body(name);
    if args.json {
        out.json_line(&body);
    } else {
        out.done(&body, row.text(name));
    }
    Ok(())
}

/// All errors and findings, by code.
fn rows() -> BTreeMap<&'static str, Row> {
    let mut rows = BTreeMap::<_, Row>::new();
    for code in codes::all() {
        rows.entry(code.as_str()).or_default().error = Some(code);
    }
    let of_services = [
        rivven_log::findings::FINDINGS,
        rivven_group::findings::FINDINGS,
        rivven_state::findings::FINDINGS,
    ];
    let of_cluster = ProblemKind::ALL.iter().map(|kind| kind.entry());
    for finding in of_cluster.chain(of_services.concat()) {
        rows.entry(finding.code).or_default().finding = Some(finding);
    }
    rows
}

fn list(rows: &BTreeMap<&'static str, Row>, is_lines: bool, out: &mut Output) {
    let bodies = Vec::from_iter(rows.iter().map(|(name, row)| row.body(name)));
    if is_lines {
        return bodies.iter().for_each(|body| out.json_line(body));
    }
    if out.json(&BTreeMap::from([("codes", &bodies)])) {
        return;
    }
    let mut table = table(["CODE", "CLASS"]);
    for body in &bodies {
        let finding = body.finding.as_ref().map(|_| "finding");
        table.add_row([body.code, &joined(body.class.into_iter().chain(finding), ", ")]);
    }
    out.table(table);
}

/// Code in a text as people copy it: `error[no-leader]: …` of a command, `[no-quorum, unhealthy]` of `status`, or
/// `NO_LEADER` of a program.
fn normalized(typed: &str) -> String {
    let bracketed = typed.split_once('[').map_or(typed, |(_, rest)| rest);
    let code = bracketed.split([']', ',']).next().unwrap_or_default();
    let code = code.trim_matches(|char: char| char.is_whitespace() || "`'\":".contains(char));
    code.to_lowercase().replace(['_', ' '], "-")
}

fn unknown<'a>(typed: &str, wanted: &str, known: impl Iterator<Item = &'a str>) -> Failure {
    let failure = Failure::new(
        codes::UNKNOWN_CODE,
        format!("no error or finding has the code `{typed}`"),
    );
    match similar(wanted, known).as_slice() {
        [] => failure,
        similar => failure.with_remedy(format!("did you mean {}?", joined(similar, " or "))),
    }
}

/// Codes that differ from `wanted` by a few typing errors or contain it, the most similar first.
fn similar<'a>(wanted: &str, known: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let ranked = known.filter_map(|name| {
        let typos = strsim::damerau_levenshtein(wanted, name);
        let is_misspelt = typos <= MAX_TYPOS.min(wanted.len() / 2);
        let is_part = !wanted.is_empty() && name.contains(wanted);
        (is_misspelt || is_part).then_some((typos, name))
    });
    let ranked = BTreeSet::from_iter(ranked).into_iter();
    ranked.map(|(_, name)| name).take(MAX_SIMILAR).collect()
}

impl Row {
    fn body(&self, code: &'static str) -> RowBody {
        let class = self.error.map(Code::class);
        RowBody {
            code,
            class: class.map(|class| class.as_str()),
            http_status: class.map(|class| class.http_status()),
            exit_code: class.map(|class| class.exit_code()),
            retry: class.map(|class| match class.retry() {
                Retry::Never => "never",
                Retry::Later => "later",
                Retry::IfIdempotent => "if-idempotent",
            }),
            cases: self.error.map(cases).unwrap_or_default(),
            finding: self.finding.as_ref().map(FindingBody::of),
        }
    }

    fn text(&self, code: &str) -> String {
        let error = self
            .error
            .map(|error| section("error", code, &error_fields(error)));
        let finding = self
            .finding
            .map(|kind| section("finding", code, &finding_fields(&kind)));
        joined(error.into_iter().chain(finding), "\n\n")
    }
}

impl FindingBody {
    fn of(kind: &FindingKind) -> Self {
        let (FindingCommand::Anywhere(command)
        | FindingCommand::OnNode(command)
        | FindingCommand::OnAuthority(command)) = kind.command;
        Self {
            state: kind.state,
            meaning: plain(kind.cause),
            remedy: plain(kind.remedy),
            command: with_placeholders(command),
        }
    }
}

fn cases(code: Code) -> Vec<CaseBody> {
    let cases = code.cases().iter().map(|case| CaseBody {
        meaning: plain(case.meaning),
        remedy: plain(case.remedy),
    });
    cases.collect()
}

fn error_fields(code: Code) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    for case in cases(code) {
        fields.push(("meaning", case.meaning));
        fields.push(("remedy", case.remedy));
    }
    let class = code.class();
    fields.extend([
        ("class", format!("{}. {}", class.as_str(), class.meaning())),
        ("HTTP status", class.http_status().to_string()),
        ("exit code", class.exit_code().to_string()),
        ("retry helps", class.retry().as_str().to_owned()),
    ]);
    fields
}

fn finding_fields(kind: &FindingKind) -> Vec<(&'static str, String)> {
    let body = FindingBody::of(kind);
    let machine = match kind.command {
        FindingCommand::Anywhere(_) => "",
        FindingCommand::OnNode(_) => "on the node: ",
        FindingCommand::OnAuthority(_) => "on the machine with ca.key: ",
    };
    let state = match kind.state {
        HealthState::Healthy => "note, which does not change the exit code of `status`",
        HealthState::Degraded => "degraded, so `status` exits with 1",
        HealthState::Unhealthy => "unhealthy, so `status` exits with 1",
    };
    vec![
        ("meaning", body.meaning),
        ("remedy", body.remedy),
        ("command", format!("{machine}{}", body.command)),
        ("state", state.to_owned()),
    ]
}

fn section(title: &str, code: &str, fields: &[(&str, String)]) -> String {
    let lines = fields
        .iter()
        .map(|(name, value)| format!("  {name:<11}  {value}"));
    format!("{title} {code}\n{}", joined(lines, "\n"))
}

/// Writes the values that `status` fills into a command as the help does: `{data_dir}` becomes `DATA_DIR`.
fn with_placeholders(command: &str) -> String {
    let parts = command.split(['{', '}']).enumerate();
    let parts = parts.map(|(index, part)| match index % 2 {
        0 => part.to_owned(),
        _ => part.to_uppercase(),
    });
    parts.collect()
}

/// Markdown as plain text in one line.
fn plain(markdown: &str) -> String {
    joined(without_links(markdown).split_whitespace(), " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_found_as_people_copy_it() {
        for typed in [
            "no-leader",
            "NO_LEADER",
            " No leader ",
            "`no-leader`",
            "error[no-leader]",
            "error[no-leader]: no leader, in [10 s]",
            "[no-leader, unhealthy]",
        ] {
            assert_eq!(normalized(typed), "no-leader", "{typed}");
        }
    }

    #[test]
    fn every_code_can_be_asked_for_and_has_a_meaning_and_a_remedy() {
        for (name, row) in rows() {
            assert_eq!(normalized(name), name);
            let body = row.body(name);
            let of_error = body.cases.iter().flat_map(|case| [&case.meaning, &case.remedy]);
            let of_finding = body
                .finding
                .iter()
                .flat_map(|found| [&found.meaning, &found.remedy]);
            let texts = Vec::from_iter(of_error.chain(of_finding));
            assert!(
                !texts.is_empty() && texts.iter().all(|text| !text.is_empty()),
                "{name}"
            );
        }
    }

    #[test]
    fn similar_codes_are_suggested() {
        let known = ["io", "key-not-found", "leaderless", "no-leader"];
        for (wanted, expected) in [
            ("no-laeder", &["no-leader"][..]),
            ("leader", &["no-leader", "leaderless"]),
            ("xy", &[]),
            ("", &[]),
        ] {
            assert_eq!(similar(wanted, known.into_iter()), expected, "{wanted}");
        }
    }
}
