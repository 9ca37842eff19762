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

/// Converts an I/O error to the rejection `storage-failed`, for handlers that use files.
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

    /// Creates the rejection for a handler that fails after it has already acted, such as a write that could not be
    /// replicated.
    ///
    /// The caller sees the outcome [`Outcome::Unknown`](crate::Outcome::Unknown). Other rejections tell the caller that
    /// it can repeat the call.
    pub fn maybe_executed(cause: impl std::fmt::Display) -> Self {
        Self::new(MAYBE_EXECUTED, cause.to_string())
    }

    /// Whether this rejection was made after the handler had acted, so that the call may have taken effect.
    pub(crate) fn follows_action(&self) -> bool {
        [MALFORMED_RESPONSE, RESPONSE_TOO_LARGE, MAYBE_EXECUTED].contains(&self.code.as_str())
    }
}
