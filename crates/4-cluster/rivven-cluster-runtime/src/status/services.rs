//! Reports of a [`Service`](crate::Service): its rows, its findings and its readiness.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use super::{Check, built_in::BuiltInRows};
use crate::{Action, FindingKind, HealthState, Problem, ProblemKind, catalogue::problem::cause_in};

/// Limits of the report of one service. The reports of all services must fit into one message.
const MAX_COLUMNS: usize = 16;
const MAX_CELL_BYTES: usize = 200;
const MAX_ROWS_BYTES: usize = 8 << 10;
const MAX_FINDINGS: usize = 8;
const MAX_ACTIONS: usize = 8;
const MAX_CHECKS: usize = 8;
const MAX_MESSAGE_BYTES: usize = 4 << 10;
const MAX_CODE_BYTES: usize = 64;

/// When the size of a report is computed, this many bytes are added for each cell and for each row.
const CELL_OVERHEAD: usize = 3;

/// Condition of a service on one node.
///
/// The node truncates a report to 16 columns, 200 bytes per cell, the first 8 KiB of rows, 8 findings, 8 checks, and 4
/// KiB per message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceReport {
    /// Headings of the service's table in `rivven-node status`.
    pub columns: Vec<String>,
    /// Rows of this node, the most important first, with a cell for each column.
    pub rows: Vec<Vec<String>>,
    /// Problems of this node.
    pub findings: Vec<ServiceFinding>,
    /// Readiness checks. The node is ready only if all pass.
    pub checks: Vec<Check>,
    /// Rows that have dedicated types and fields in the health report of a cluster.
    pub built_in: BuiltInRows,
}

impl ServiceReport {
    /// Report with a table that has these headings.
    pub fn with_columns(columns: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            columns: columns.into_iter().map(Into::into).collect(),
            ..Self::default()
        }
    }

    /// Truncates the report to its size limits. Returns the number of rows that were dropped.
    pub(crate) fn limit(&mut self) -> u64 {
        self.columns.truncate(MAX_COLUMNS);
        self.columns.iter_mut().for_each(limit_cell);
        let count = self.rows.len();
        let mut bytes = 0;
        let mut kept = Vec::new();
        for mut row in std::mem::take(&mut self.rows) {
            row.resize(self.columns.len(), String::new());
            row.iter_mut().for_each(limit_cell);
            bytes += CELL_OVERHEAD + row.iter().map(|cell| cell.len() + CELL_OVERHEAD).sum::<usize>();
            if bytes > MAX_ROWS_BYTES {
                break;
            }
            kept.push(row);
        }
        self.rows = kept;
        ServiceFinding::limit_all(&mut self.findings);
        // Sort the failing checks to the front, so that the truncation keeps them. They decide whether the node is
        // ready.
        if self.checks.len() > MAX_CHECKS {
            self.checks.sort_by_key(|check| check.ok);
            self.checks.truncate(MAX_CHECKS);
        }
        for check in &mut self.checks {
            shorten(&mut check.detail, MAX_MESSAGE_BYTES);
        }
        (count - self.rows.len()) as u64
    }
}

/// Problem that a service has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceFinding {
    /// Stable identifier of the problem, in kebab case. If `code` matches a `ProblemKind`, the health state of that
    /// kind overrides the field `state`.
    pub code: &'static str,
    /// Health state of the cluster while the problem lasts. Use `Healthy` for a mere note.
    pub state: HealthState,
    /// Cause, followed by the remedy.
    pub message: String,
    /// Remedy with which `message` ends. Set by [`Self::with_remedy`].
    pub remedy: Option<String>,
    /// Short title of the problem. If `code` is that of a `ProblemKind`, the default is the title of that kind.
    /// Otherwise the default is the [cause](Self::cause).
    pub title: Option<String>,
    /// Shell command that resolves the problem. If `code` is that of a `ProblemKind`, the default is the command of
    /// that kind. Otherwise the default is a command that shows the status.
    pub command: Option<String>,
    /// Up to 8 steps of the remedy, in machine-readable form. If `code` is that of a `ProblemKind`, the default is the
    /// steps of that kind.
    ///
    /// If a node reports the finding, the steps apply to that node, except for steps that concern the whole cluster.
    pub actions: Vec<Action>,
    /// Nodes that the problem concerns. Used only by [`Service::judge`](crate::Service::judge); a finding in a report
    /// always concerns the reporting node.
    pub nodes: Vec<NodeId>,
    /// Whether to hide the finding while the cluster has no leader, because the missing leader is then the real cause.
    /// Default `false`.
    pub needs_leader: bool,
    /// Kind that the finding was [made of](Self::of). It gives the defaults, as a `ProblemKind` does.
    pub kind: Option<FindingKind>,
}

impl ServiceFinding {
    /// Creates a finding with a code that the service defines itself.
    pub fn new(code: &'static str, state: HealthState, message: impl Into<String>) -> Self {
        Self {
            code,
            state,
            message: message.into(),
            remedy: None,
            title: None,
            command: None,
            actions: Vec::new(),
            nodes: Vec::new(),
            needs_leader: false,
            kind: None,
        }
    }

    /// Creates a finding of a [`ProblemKind`] or of a kind of the service, with the code and health state of that kind.
    pub fn of(kind: impl Into<FindingKind>, message: impl Into<String>) -> Self {
        let kind: FindingKind = kind.into();
        Self {
            kind: Some(kind),
            ..Self::new(kind.code, kind.state, message)
        }
    }

    /// Adds the remedy to the cause that the finding was created with.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Display) -> Self {
        self.message = format!("{}; {remedy}", self.cause());
        self.remedy = Some(remedy.to_string());
        self
    }

    /// [`Self::message`] without [`Self::remedy`].
    #[must_use]
    pub fn cause(&self) -> &str {
        cause_in(&self.message, self.remedy.as_deref())
    }

    pub(crate) fn problem(&self) -> Problem {
        Problem {
            code: self.code.to_owned(),
            message: self.message.clone(),
            remedy: self.remedy.clone(),
        }
    }

    /// Applies the size limits of a report to `findings`. If there are too many findings, keeps the most severe.
    /// Overlong texts are truncated or dropped.
    pub(crate) fn limit_all(findings: &mut Vec<Self>) {
        if findings.len() > MAX_FINDINGS {
            findings.sort_by_key(|finding| std::cmp::Reverse(finding.state));
            findings.truncate(MAX_FINDINGS);
        }
        for finding in findings {
            // Replace an invalid code, because codes become labels of a metric.
            if !is_name(finding.code, MAX_CODE_BYTES, b"-") {
                finding.code = ProblemKind::ServiceFailed.code();
                finding.kind = None;
            }
            shorten(&mut finding.message, MAX_MESSAGE_BYTES);
            finding
                .remedy
                .take_if(|remedy| !finding.message.ends_with(remedy.as_str()));
            finding.title.iter_mut().for_each(limit_cell);
            // Drop an overlong command entirely, because running a truncated command could do harm.
            finding
                .command
                .take_if(|command| command.len() > MAX_MESSAGE_BYTES);
            let action_bytes: usize = finding.actions.iter().map(Action::text_bytes).sum();
            if finding.actions.len() > MAX_ACTIONS || action_bytes > MAX_MESSAGE_BYTES {
                finding.actions = Vec::new();
            }
        }
    }
}

/// Reports of one service on all members.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ServiceSurvey {
    /// Report of each member that has answered. These reports contain only rows, and no findings or checks. If a member
    /// does not run the service, its report has no rows.
    pub reports: BTreeMap<NodeId, ServiceReport>,
    /// Members that answer other nodes, but do not answer this node.
    pub cut_off: BTreeSet<NodeId>,
}

/// Table of a service on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// Name of the service.
    pub name: String,
    /// Headings of the table.
    pub columns: Vec<String>,
    /// Rows, with a cell for each column.
    pub rows: Vec<Vec<String>>,
    /// Number of rows that were left out because of the size limit of the report.
    pub omitted_rows: u64,
}

/// Whether `name` is 1 to `most` bytes long, and consists only of lower-case letters, digits and the bytes in `signs`.
pub(crate) fn is_name(name: &str, most: usize, signs: &[u8]) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || signs.contains(&byte);
    (1..=most).contains(&name.len()) && name.bytes().all(is_plain)
}

/// Truncates `text` to at most `most` bytes. A truncated text ends with `...`.
pub(crate) fn shorten(text: &mut String, most: usize) {
    const MARK: &str = "...";
    if text.len() > most {
        text.truncate(text.floor_char_boundary(most.saturating_sub(MARK.len())));
        text.push_str(MARK);
        text.shrink_to_fit();
    }
}

/// Shortens `cell` and replaces its control characters with spaces, so that it is one line that is safe to print to a
/// terminal.
fn limit_cell(cell: &mut String) {
    shorten(cell, MAX_CELL_BYTES);
    if cell.contains(char::is_control) {
        *cell = cell.replace(char::is_control, " ");
    }
}
