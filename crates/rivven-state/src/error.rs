//! [`StateError`]: why a command or a query has failed.

use std::fmt;

use rivven_cluster::{Outcome, transport::CallError};
use serde::{Deserialize, Serialize};

/// Code of the failures that a [`Replicated`](crate::Replicated) repeats by itself until its time is up.
const UNAVAILABLE: &str = "state-unavailable";

const ANSWER_LOST: &str = "answer-lost";

pub(crate) const UNKNOWN: &str = "state-unknown";

/// Code of the refusal by the setting `state-size`.
pub(crate) const SIZE_QUOTA: &str = "state-size-quota";

/// Failure of a command or a query. [`Self::outcome`] says whether a command may have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct StateError {
    code: String,
    message: String,
    may_have_acted: bool,
}

impl StateError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Whether the command may have been applied, or may still be. If so, read before you repeat it.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        if self.may_have_acted {
            Outcome::Unknown
        } else {
            Outcome::NotDone
        }
    }

    pub(crate) fn new(code: &str, name: &str, cause: impl fmt::Display) -> Self {
        Self {
            code: code.to_owned(),
            message: format!("state {name}: {cause}"),
            may_have_acted: false,
        }
    }

    /// The message without the name of the state.
    pub(crate) fn cause(&self) -> &str {
        self.message
            .split_once(": ")
            .map_or(&self.message, |(_, cause)| cause)
    }

    pub(crate) fn unavailable(name: &str, cause: impl fmt::Display) -> Self {
        Self::new(UNAVAILABLE, name, cause)
    }

    /// Failure to encode or decode `what`.
    pub(crate) fn encoding(name: &str, what: &str, cause: impl fmt::Display) -> Self {
        let remedy = "use the types of the nodes, without `flatten`, `untagged`, `skip_serializing_if` or `serde_json::Value`";
        Self::new(
            "state-encoding",
            name,
            format!("{what} does not fit its type: {cause}; {remedy}"),
        )
    }

    pub(crate) fn answer_lost(name: &str, cause: impl fmt::Display) -> Self {
        Self::new(ANSWER_LOST, name, cause).or_acted(true)
    }

    pub(crate) fn is_answer_lost(&self) -> bool {
        self.code == ANSWER_LOST
    }

    pub(crate) fn too_large(name: &str, what: &str, size: usize, limit: usize) -> Self {
        Self::new(
            "state-message-too-large",
            name,
            format!("{what} has {size} bytes, and the fixed limit is {limit}; split it"),
        )
    }

    pub(crate) fn of_call(name: &str, error: &CallError) -> Self {
        let error_of_state = match error {
            CallError::Revoked { .. } | CallError::Incompatible { .. } => {
                Self::new(error.code(), name, error)
            }
            CallError::Rejected(_) if error.code() == "unknown-method" => Self::unavailable(
                name,
                "the asked node runs no states, or a release without this call",
            ),
            _ => Self::unavailable(name, error),
        };
        error_of_state.or_acted(error.outcome() == Outcome::Unknown)
    }

    /// The same error, with an unknown outcome if `may_have_acted`.
    pub(crate) const fn or_acted(mut self, may_have_acted: bool) -> Self {
        self.may_have_acted |= may_have_acted;
        self
    }

    /// The same error with a known outcome, for a request that has no effect or was never sent.
    pub(crate) const fn not_done(mut self) -> Self {
        self.may_have_acted = false;
        self
    }

    pub(crate) const fn may_have_acted(&self) -> bool {
        self.may_have_acted
    }

    /// Whether another attempt, or another node, may succeed.
    pub(crate) fn is_passing(&self) -> bool {
        self.code == UNAVAILABLE
    }
}
