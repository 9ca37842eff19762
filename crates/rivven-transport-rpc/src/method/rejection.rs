//! [`Rejection`]: the answer of a handler that refuses a call.

use serde::{Deserialize, Serialize};

/// Rejection code: the handler ran, but its response could not be encoded.
pub(crate) const MALFORMED_RESPONSE: &str = "malformed-response";
/// Rejection code: the handler ran, but its response exceeds the limit of its method.
pub(crate) const RESPONSE_TOO_LARGE: &str = "response-too-large";

/// Code of a call that may have taken effect: it was interrupted, or its handler failed after it had acted.
pub(crate) const MAYBE_EXECUTED: &str = "maybe-executed";

/// Refusal by the peer's handler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// Stable code in kebab case, such as `unknown-method`.
    pub code: String,
    /// Cause and remedy, for people.
    pub message: String,
}

/// For handlers that use files.
impl From<std::io::Error> for Rejection {
    fn from(error: std::io::Error) -> Self {
        Self::new("storage-failed", error.to_string())
    }
}

impl Rejection {
    /// Creates a rejection.
    pub fn new(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
        }
    }

    /// Failure of a handler that has acted already, such as a write that could not be replicated. The caller sees the
    /// outcome [`Outcome::Unknown`](crate::Outcome::Unknown), whereas other rejections tell it that the call can be repeated.
    pub fn maybe_executed(cause: impl std::fmt::Display) -> Self {
        Self::new(MAYBE_EXECUTED, cause.to_string())
    }

    /// Whether the handler has acted.
    pub(crate) fn follows_action(&self) -> bool {
        [MALFORMED_RESPONSE, RESPONSE_TOO_LARGE, MAYBE_EXECUTED].contains(&self.code.as_str())
    }
}
