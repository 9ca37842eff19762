//! [`Problem`]: a problem of a node, with its code.

use std::fmt::Display;

use rivven_transport::Rejection;
use rivven_types::Explanation;
use serde::{Deserialize, Serialize};

use crate::ProblemKind;

/// Problem that a node reports about itself, and that an operator must fix. The node keeps retrying meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
// Clients that are generated from the OpenAPI document know the type under this name.
#[serde(default, rename = "HealthProblem")]
#[non_exhaustive]
pub struct Problem {
    /// Stable code in kebab case.
    pub code: String,
    /// Cause, followed by the remedy.
    pub message: String,
    /// Remedy with which `message` ends; `None` if the source of the problem has given one text for both.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl Problem {
    /// Problem of `kind`, without a separate remedy.
    #[doc(hidden)]
    pub fn new(kind: ProblemKind, cause: impl Into<String>) -> Self {
        Self {
            code: kind.code().to_owned(),
            message: cause.into(),
            remedy: None,
        }
    }

    /// Adds the remedy.
    #[doc(hidden)]
    #[must_use]
    pub fn with_remedy(self, remedy: impl Display) -> Self {
        Self {
            message: format!("{}; {remedy}", self.cause()),
            remedy: Some(remedy.to_string()),
            code: self.code,
        }
    }

    /// [`Self::message`] without [`Self::remedy`].
    #[must_use]
    pub fn cause(&self) -> &str {
        cause_in(&self.message, self.remedy.as_deref())
    }

    /// Entry of the catalogue; `None` for an error, for a finding of a service, and for a code of a later release.
    #[must_use]
    pub fn kind(&self) -> Option<ProblemKind> {
        ProblemKind::from_code(&self.code)
    }
}

/// Part of `message` before the `remedy` that was appended to it.
pub(crate) fn cause_in<'a>(message: &'a str, remedy: Option<&str>) -> &'a str {
    let cause = remedy.and_then(|remedy| message.strip_suffix(remedy)?.strip_suffix("; "));
    cause.unwrap_or(message)
}

/// Error that keeps a node from starting or founding, with the code of that error.
impl From<Explanation> for Problem {
    fn from(error: Explanation) -> Self {
        Self {
            message: error.to_string(),
            code: error.code,
            remedy: error.remedy,
        }
    }
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Self {
        let mut explanation = Explanation::from_message(&problem.code, problem.cause());
        explanation.remedy = problem.remedy.or(explanation.remedy);
        explanation.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_semicolon_in_a_cause_divides_nothing() {
        let problem = Problem::new(ProblemKind::DiskFull, "cannot write /a; b");
        assert_eq!(problem.cause(), "cannot write /a; b");
        let sent = serde_json::to_string(&problem.with_remedy("make room")).unwrap();
        let received: Problem = serde_json::from_str(&sent).unwrap();
        assert_eq!(received.message, "cannot write /a; b; make room");
        assert_eq!(received.cause(), "cannot write /a; b");
    }
}
