//! [`AuditEntry`]: one action, and its line in the audit log.

use data_encoding::HEXLOWER;
use rivven_raft::monitoring::ObservedResult;
use rivven_transport::{
    TraceContext,
    identity::{Rights, date_text},
};
use rivven_types::{Code, ErrorClass, NodeId, codes};
use serde::Serialize;

/// Version of the entries. A new field keeps it; a changed or removed one increases it.
const VERSION: u32 = 1;

/// Longest object or parameters of an entry in bytes: the longest key.
const MAX_TEXT: usize = 4 << 10;

/// First part of the actions on keys, sessions and leases, which the setting `audit.keys` controls.
const ABOUT_KEYS: [&str; 3] = ["key.", "session.", "lease."];

/// Outcome of a recorded action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditOutcome {
    /// It took effect, or continues in the background.
    Done,
    /// Nothing was changed, for the reason with this code.
    Failed(String),
    /// The sender may not do this, for the reason with this code. Nothing was changed.
    Denied(String),
    /// It may have taken effect.
    Unknown(String),
}

/// Refusals of a node that is shut out. They are conflicts, but mean that the sender may not take part.
const SHUT_OUT: [Code; 3] = [
    codes::INSTANCE_DIFFERS,
    codes::INSTANCE_FENCED,
    codes::MEMBER_REMOVED,
];

impl AuditOutcome {
    /// Outcome of an action that was refused with this code.
    pub(super) fn refused(code: &str) -> Self {
        let is_denial = |code: Code| {
            matches!(code.class(), ErrorClass::Denied | ErrorClass::Unauthenticated)
                || SHUT_OUT.contains(&code)
        };
        let outcome = if codes::find(code).is_some_and(is_denial) {
            Self::Denied
        } else {
            Self::Failed
        };
        outcome(code.to_owned())
    }

    const fn as_str(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed(_) => "failed",
            Self::Denied(_) => "denied",
            Self::Unknown(_) => "unknown",
        }
    }

    fn code(&self) -> Option<&str> {
        match self {
            Self::Done => None,
            Self::Failed(code) | Self::Denied(code) | Self::Unknown(code) => Some(code),
        }
    }
}

impl From<ObservedResult<'_>> for AuditOutcome {
    fn from(result: ObservedResult<'_>) -> Self {
        match result {
            ObservedResult::Applied(_) => Self::Done,
            ObservedResult::Refused(refusal) => Self::refused(&refusal.code),
            _ => Self::Unknown(codes::UNKNOWN_OUTCOME.into()),
        }
    }
}

/// Action to record in the audit log. Its texts may contain anything: a line break or an escape sequence in a key
/// cannot forge a line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditEntry {
    /// Action in stable words, such as `member.remove`.
    pub action: &'static str,
    /// Thing that the action is about: a member, topic, key, setting, certificate or token.
    pub object: String,
    /// Parameters of the action. Never a secret, and never the value of a key.
    pub parameters: Option<String>,
    /// Earlier value of what was changed, if it is known.
    pub previous: Option<String>,
    /// Reason of a change that nobody has requested.
    pub reason: Option<String>,
    /// Outcome of the action.
    pub outcome: AuditOutcome,
    /// Sender: holder of a certificate or name of a token.
    pub who: Option<String>,
    /// Address of the sender.
    pub from: Option<String>,
    /// Trace that the request belongs to, in hexadecimal digits.
    pub trace_id: Option<String>,
    /// Whether a caller has requested the action, known or not.
    has_caller: bool,
}

impl AuditEntry {
    /// Action of this node on `object`.
    #[must_use]
    pub fn new(action: &'static str, object: impl Into<String>, outcome: AuditOutcome) -> Self {
        Self {
            action,
            object: object.into(),
            parameters: None,
            previous: None,
            reason: None,
            outcome,
            who: None,
            from: None,
            trace_id: None,
            has_caller: false,
        }
    }

    /// Action of the caller who holds `rights`.
    #[must_use]
    pub fn of_caller(
        rights: &Rights,
        action: &'static str,
        object: impl Into<String>,
        outcome: AuditOutcome,
    ) -> Self {
        let sender = rights.sender();
        let address = sender.and_then(|sender| sender.address);
        Self {
            who: sender.map(|sender| sender.name.clone()),
            from: address.map(|address| address.to_string()),
            ..Self::requested(action, object, outcome)
        }
    }

    /// Action that a caller has requested, in the trace of the current task.
    pub(super) fn requested(action: &'static str, object: impl Into<String>, outcome: AuditOutcome) -> Self {
        Self {
            trace_id: TraceContext::current().map(|trace| HEXLOWER.encode(&trace.trace_id())),
            has_caller: true,
            ..Self::new(action, object, outcome)
        }
    }

    /// Whether this is an action of the node that records it.
    pub(super) const fn is_by_node(&self) -> bool {
        !self.has_caller && self.who.is_none() && self.from.is_none()
    }

    pub(super) fn is_about_keys(&self) -> bool {
        ABOUT_KEYS.iter().any(|part| self.action.starts_with(part))
    }

    pub(super) const fn is_denied(&self) -> bool {
        matches!(self.outcome, AuditOutcome::Denied(_))
    }
}

/// Entry with time and node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recorded {
    /// Time in milliseconds since 1970.
    pub(super) at_ms: u64,
    pub(super) node: NodeId,
    pub(super) entry: AuditEntry,
    /// Number of similar entries that were left out before this one.
    pub(super) omitted: u64,
}

/// Fields of a line, in their order.
#[derive(Serialize)]
struct Line<'a> {
    version: u32,
    time: String,
    node: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    who: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<&'a str>,
    action: &'a str,
    object: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameters: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    outcome: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<&'a str>,
}

impl Recorded {
    /// Adds the entry as one line of JSON.
    pub(super) fn write(&self, out: &mut String) {
        let entry = &self.entry;
        let line = Line {
            version: VERSION,
            time: self.time(),
            node: self.node,
            who: entry.who.as_deref().map(cut),
            from: entry.from.as_deref().map(cut),
            action: entry.action,
            object: cut(&entry.object),
            parameters: entry.parameters.as_deref().map(cut),
            previous: entry.previous.as_deref().map(cut),
            reason: entry.reason.as_deref().map(cut),
            outcome: entry.outcome.as_str(),
            code: entry.outcome.code(),
            omitted: Some(self.omitted).filter(|omitted| *omitted > 0),
            trace_id: entry.trace_id.as_deref(),
        };
        // Serialization fails only for maps whose keys are not text.
        let line = serde_json::to_string(&line).unwrap_or_default();
        if line.chars().any(disturbs) {
            for c in line.chars() {
                if disturbs(c) {
                    out.push_str(&format!("\\u{:04x}", u32::from(c)));
                } else {
                    out.push(c);
                }
            }
        } else {
            out.push_str(&line);
        }
        out.push('\n');
    }

    /// Adds the entry to the log stream. Its formats escape the texts.
    pub(super) fn log(&self) {
        let entry = &self.entry;
        tracing::info!(
            target: "rivven_audit",
            version = VERSION,
            node = self.node,
            who = entry.who.as_deref().map(cut),
            from = entry.from.as_deref().map(cut),
            action = entry.action,
            object = cut(&entry.object),
            parameters = entry.parameters.as_deref().map(cut),
            previous = entry.previous.as_deref().map(cut),
            reason = entry.reason.as_deref().map(cut),
            outcome = entry.outcome.as_str(),
            code = entry.outcome.code(),
            omitted = Some(self.omitted).filter(|omitted| *omitted > 0),
            trace_id = entry.trace_id.as_deref(),
            "audit"
        );
    }

    /// Time with milliseconds, such as `2026-12-24T02:00:00.125Z`.
    fn time(&self) -> String {
        let seconds = date_text(self.at_ms / 1_000);
        format!("{}.{:03}Z", seconds.trim_end_matches('Z'), self.at_ms % 1_000)
    }
}

/// Whether a terminal or an editor could take the character for something else: control characters that JSON allows,
/// line separators, and characters that change the direction of text or are invisible.
const fn disturbs(c: char) -> bool {
    matches!(c, '\u{7f}'..='\u{9f}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Start of the text, of at most [`MAX_TEXT`] bytes.
fn cut(text: &str) -> &str {
    let end = text.floor_char_boundary(MAX_TEXT);
    text.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(entry: AuditEntry) -> String {
        let mut out = String::new();
        Recorded {
            at_ms: 1_798_077_600_125,
            node: 3,
            entry,
            omitted: 0,
        }
        .write(&mut out);
        out
    }

    /// `docs/operating/audit.md` describes these fields.
    #[test]
    fn an_entry_is_one_line_with_these_fields() {
        let mut entry = AuditEntry::new(
            "setting.change",
            "moves-in-flight",
            AuditOutcome::Failed("bad-setting".into()),
        );
        entry.who = Some("operator/ann".into());
        entry.from = Some("10.0.0.7:5001".into());
        entry.parameters = Some("64".into());
        entry.previous = Some("32".into());
        entry.reason = Some("by itself".into());
        entry.trace_id = Some("0a".into());
        let expected = concat!(
            r#"{"version":1,"time":"2026-12-24T02:00:00.125Z","node":3,"who":"operator/ann","from":"10.0.0.7:5001","#,
            r#""action":"setting.change","object":"moves-in-flight","parameters":"64","previous":"32","reason":"by itself","#,
            r#""outcome":"failed","code":"bad-setting","trace_id":"0a"}"#,
            "\n"
        );
        assert_eq!(line(entry), expected);
    }

    #[test]
    fn no_text_forges_a_line_or_moves_the_cursor() {
        for key in [
            "a\n{\"version\":1}",
            "a\r\u{1b}[2K\u{9b}2K",
            "\"},{\"",
            "\u{2028}\u{202e}gpj\u{feff}\0\u{7f}",
            "é\\",
        ] {
            let text = line(AuditEntry::new("key.put", key, AuditOutcome::Done));
            assert_eq!(text.matches('\n').count(), 1, "{text:?}");
            assert!(
                !text.trim_end().contains(|c: char| c.is_control() || disturbs(c)),
                "{text:?}"
            );
            let read: serde_json::Value = serde_json::from_str(&text).unwrap();
            assert_eq!(read["object"], key);
        }
        let long = line(AuditEntry::new(
            "key.put",
            "é".repeat(MAX_TEXT),
            AuditOutcome::Done,
        ));
        assert!(long.len() < MAX_TEXT + 200);
    }
}
