//! Reaches the limits of `docs/operating/limits.md` at the values of that page, and goes one step beyond.

mod cluster;
mod keys;
mod quotas;

use std::{fmt::Display, time::Duration};

use cluster_rig::Rig;
use rivven_cluster::{WriteError, monitoring::ProblemKind};

use crate::operator::Operator as _;

const PAGE: &str = include_str!("../../../../docs/operating/limits.md");

/// Lifetime of leases, sessions and tokens that must outlast a test.
const HOUR: Duration = Duration::from_hours(1);

/// Row of the page.
struct Limit {
    value: usize,
    /// Name of the setting in backquotes, or `fixed`.
    setting: &'static str,
    /// Code of the error in backquotes.
    code: &'static str,
}

impl Limit {
    fn of(name: &str) -> Self {
        let row = PAGE.lines().find(|row| row.starts_with(&format!("| {name} |")));
        let cells: Vec<&str> = row.unwrap().split('|').map(str::trim).collect();
        let (number, unit) = cells[2].split_once(' ').unwrap_or((cells[2], ""));
        let shift = ["", "KiB", "MiB", "GiB"].iter().position(|known| *known == unit);
        Self {
            value: number.replace(',', "").parse::<usize>().unwrap() << (10 * shift.unwrap()),
            setting: cells[3],
            code: cells[4],
        }
    }

    /// Asserts that an error has the code of the limit, and names its value and its setting.
    #[track_caller]
    fn is_named(&self, code: &str, error: &impl Display) {
        let text = error.to_string();
        assert_eq!(format!("`{code}`"), self.code, "{text}");
        let mut numbers = text.split(|c: char| !c.is_ascii_digit());
        assert!(numbers.any(|number| number.parse() == Ok(self.value)), "{text}");
        assert!(text.contains(self.setting), "{text}");
    }

    #[track_caller]
    fn refuses<T>(&self, result: Result<T, WriteError>) {
        let error = result.err().unwrap();
        self.is_named(error.code(), &error);
    }
}

/// Waits until the health of the cluster has a finding of `kind` with the use of a limit, such as "128 members".
async fn shows(rig: &Rig, kind: ProblemKind, used: usize, name: &str) {
    let text = format!("the cluster has {used} {name},");
    rig.until(1, |health| {
        let mut findings = health.findings.iter();
        findings.any(|found| found.kind() == Some(kind) && found.message.contains(&text))
    })
    .await;
}
