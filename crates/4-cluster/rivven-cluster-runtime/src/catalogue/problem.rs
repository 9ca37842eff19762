//! [`Problem`]: a problem of a node, with its code.

use serde::Serialize;

use crate::ProblemKind;

/// Problem that an operator must fix. The node keeps retrying meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    pub code: &'static str,
    /// Cause and remedy.
    pub message: String,
}

impl Problem {
    #[doc(hidden)]
    pub fn new(kind: ProblemKind, message: impl Into<String>) -> Self {
        Self::of_error(kind.code(), message)
    }

    /// Error that keeps a node from starting or founding, with the code of that error.
    pub(crate) fn of_error(code: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// Entry of the catalogue; `None` if the problem is an error with a code of its own.
    #[must_use]
    pub fn kind(&self) -> Option<ProblemKind> {
        ProblemKind::from_code(self.code)
    }
}
