//! Tables of the classes and codes of errors, and of findings.

use rivven_cluster_runtime::{FindingKind, HealthState, ProblemKind};
use rivven_types::{Code, ErrorClass, codes};

use crate::markdown::table;

pub(crate) fn classes() -> String {
    let rows = ErrorClass::ALL.iter().map(|class| {
        [
            class.as_str().to_owned(),
            class.meaning().to_owned(),
            class.http_status().to_string(),
            class.exit_code().to_string(),
            class.retry().as_str().to_owned(),
        ]
    });
    table(
        [
            "Class",
            "Meaning",
            "HTTP status",
            "Exit code",
            "Can a retry help?",
        ],
        rows,
    )
}

/// One table for each subject, with its name.
pub(crate) fn by_subject() -> impl Iterator<Item = (String, String)> {
    codes::SUBJECTS.iter().map(|subject| {
        let rows = subject.codes.iter().copied().flat_map(rows_of);
        let text = table(["Code", "Class", "Cause", "What to do"], rows);
        (format!("errors-{}", subject.name), text)
    })
}

fn rows_of(code: Code) -> impl Iterator<Item = [String; 4]> {
    code.cases().iter().map(move |case| {
        [
            format!("`{code}`"),
            code.class().as_str().to_owned(),
            case.meaning.to_owned(),
            case.remedy.to_owned(),
        ]
    })
}

/// Findings of the cluster and of its built-in services.
pub(crate) fn finding_kinds() -> impl Iterator<Item = FindingKind> {
    let of_the_cluster = ProblemKind::ALL.iter().map(|kind| kind.entry());
    let of_services = [
        rivven_log::findings::FINDINGS,
        rivven_group::findings::FINDINGS,
        rivven_state::findings::FINDINGS,
    ];
    of_the_cluster.chain(of_services.concat())
}

pub(crate) fn findings() -> String {
    let rows = finding_kinds().map(|kind| {
        let state = match kind.state {
            HealthState::Healthy => "note".to_owned(),
            state => format!("{state:?}").to_lowercase(),
        };
        [
            format!("`{}`", kind.code),
            state,
            kind.cause.trim().to_owned(),
            kind.remedy.to_owned(),
        ]
    });
    table(["Code", "State", "Cause", "What to do"], rows)
}
