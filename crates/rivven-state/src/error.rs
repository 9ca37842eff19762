//! [`StateError`]: why a command or a query has failed.

use std::{error::Error, fmt, panic::AssertUnwindSafe, sync::Arc};

use rivven_cluster::{Outcome, transport::CallError};
use rivven_types::{Code, Explain, Explanation, codes};
use serde::{Deserialize, Serialize};

use crate::state::BoxError;

/// Separator in an error message of the form `NAME: CAUSE`, where `NAME` is the name of a state. A name never contains
/// the separator.
///
/// [`StateError::new`] builds the message, and only the whole message is sent over the wire. [`StateError::cause`]
/// extracts the cause by splitting at the separator.
const BEFORE_CAUSE: &str = ": ";

/// Failure of a command or a query. [`Self::outcome`] says whether a command may have been applied.
///
/// If the failure occurred in the handle, [`Error::source`] returns the underlying error, such as a [`CallError`]. An
/// error that was received from a node has no source.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateError {
    code: String,
    message: String,
    may_have_acted: bool,
    #[serde(skip)]
    source: Source,
}

impl StateError {
    /// Stable code in kebab case. `rivven-node explain CODE` describes it.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Whether the command may have been applied, or may still be applied. If the outcome is unknown, query the state
    /// before you repeat the command.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        if self.may_have_acted {
            Outcome::Unknown
        } else {
            Outcome::NotDone
        }
    }

    /// Error of the state `name`, for a request that has had no effect.
    pub(crate) fn new(code: impl Into<String>, name: &str, cause: impl fmt::Display) -> Self {
        Self {
            code: code.into(),
            message: format!("state {name}{BEFORE_CAUSE}{cause}"),
            may_have_acted: false,
            source: Source::default(),
        }
    }

    pub(crate) fn unavailable(name: &str, cause: impl fmt::Display) -> Self {
        Self::new(codes::STATE_UNAVAILABLE, name, cause)
    }

    /// Failure to encode or decode `what`.
    pub(crate) fn encoding(name: &str, what: &str, cause: impl fmt::Display) -> Self {
        let remedy = "use the types of the nodes, without `flatten`, `untagged`, `skip_serializing_if` or `serde_json::Value`. \
                      A new variant of an answer or a reply is only for new commands and queries";
        Self::new(
            codes::STATE_ENCODING,
            name,
            format!("{what} does not fit its type: {cause}; {remedy}"),
        )
    }

    /// Like [`Self::encoding`], with the error of the encoder or decoder as the source.
    pub(crate) fn of_codec(name: &str, what: &str, error: BoxError) -> Self {
        Self::encoding(name, what, &error).with_source(error)
    }

    pub(crate) fn answer_lost(name: &str, cause: impl fmt::Display) -> Self {
        Self::new(codes::ANSWER_LOST, name, cause).or_acted(true)
    }

    pub(crate) fn too_large(name: &str, what: &str, size: usize, limit: usize) -> Self {
        Self::new(
            codes::STATE_MESSAGE_TOO_LARGE,
            name,
            format!("{what} has {size} bytes, and the fixed limit is {limit}; split it"),
        )
    }

    /// Error for a failed call to a node. The error counts as transient, unless a retry would fail in the same way.
    pub(crate) fn of_call(name: &str, error: &CallError) -> Self {
        let error_of_state = match error {
            CallError::Revoked { .. } | CallError::Incompatible { .. } => {
                Self::new(error.code(), name, error)
            }
            CallError::Rejected(_) if error.code() == codes::UNKNOWN_METHOD => {
                Self::unavailable(name, "the asked node runs no states, or still starts")
            }
            _ => Self::unavailable(name, error),
        };
        error_of_state
            .or_acted(error.outcome() == Outcome::Unknown)
            .with_source(error.clone())
    }

    /// Attaches `source` as the underlying error.
    pub(crate) fn with_source(mut self, source: impl Into<BoxError>) -> Self {
        let source: BoxError = source.into();
        self.source = Source(Some(Arc::new(AssertUnwindSafe(source))));
        self
    }

    /// Sets the outcome to unknown if `may_have_acted` is true. Otherwise keeps the outcome.
    pub(crate) const fn or_acted(mut self, may_have_acted: bool) -> Self {
        self.may_have_acted |= may_have_acted;
        self
    }

    /// Sets the outcome to "not done". For a request that changes nothing or was never sent.
    pub(crate) const fn not_done(mut self) -> Self {
        self.may_have_acted = false;
        self
    }

    pub(crate) fn is(&self, code: Code) -> bool {
        self.code == code
    }

    /// Whether another attempt, or another node, may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        self.is(codes::STATE_UNAVAILABLE)
    }

    pub(crate) const fn may_have_acted(&self) -> bool {
        self.may_have_acted
    }

    /// The message without the name of the state.
    pub(crate) fn cause(&self) -> &str {
        self.message
            .split_once(BEFORE_CAUSE)
            .map_or(&self.message, |(_, cause)| cause)
    }
}

impl fmt::Display for StateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Explain for StateError {
    fn explain(&self) -> Explanation {
        Explanation::from_message(&self.code, &self.message).with_outcome(self.may_have_acted)
    }
}

/// Includes the error code, by which the error can be looked up.
impl fmt::Debug for StateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateError")
            .field("code", &self.code())
            .field("message", &self.message)
            .field("may_have_acted", &self.may_have_acted)
            .finish()
    }
}

impl Error for StateError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        let AssertUnwindSafe(source) = self.source.0.as_deref()?;
        Some(&**source)
    }
}

/// Underlying error of a [`StateError`]. It is never modified, so it is unwind safe: a panic cannot leave it half
/// changed.
#[derive(Clone, Default)]
struct Source(Option<Arc<AssertUnwindSafe<BoxError>>>);

/// All sources compare as equal. A source is not serialized, and an error must still equal its deserialized copy.
impl PartialEq for Source {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for Source {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{decode, encode};

    #[test]
    fn an_error_is_encoded_as_its_code_its_message_and_its_outcome() {
        for code in ["state-unavailable", "of-a-later-release"] {
            let error = StateError::new(code, "bank", "cause").or_acted(true);
            let bytes = encode(&error).unwrap();
            assert_eq!(bytes, encode(&(code, "state bank: cause", true)).unwrap());
            assert_eq!(decode::<StateError>(&bytes).unwrap(), error);
        }
    }

    #[test]
    fn a_received_error_returns_its_whole_cause() {
        let error = StateError::unavailable("bank", "the log failed: disk full");
        let received = decode::<StateError>(&encode(&error).unwrap()).unwrap();
        assert_eq!(received.cause(), "the log failed: disk full");
    }

    #[test]
    fn the_source_stays_in_the_process() {
        let error = StateError::of_call("bank", &CallError::Deadline);
        assert!(error.source().is_some_and(|source| source.is::<CallError>()));
        let received = decode::<StateError>(&encode(&error).unwrap()).unwrap();
        assert!(received.source().is_none());
        assert_eq!(received, error);
    }
}
