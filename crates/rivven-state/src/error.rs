//! [`StateError`]: why a command or a query has failed.

use std::{error::Error, fmt, panic::AssertUnwindSafe, sync::Arc};

use rivven_cluster::{Outcome, transport::CallError};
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
    #[serde(rename = "code")]
    kind: StateErrorKind,
    message: String,
    may_have_acted: bool,
    #[serde(skip)]
    source: Source,
}

impl StateError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &str {
        self.kind.code()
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
    pub(crate) fn new(kind: StateErrorKind, name: &str, cause: impl fmt::Display) -> Self {
        Self {
            kind,
            message: format!("state {name}{BEFORE_CAUSE}{cause}"),
            may_have_acted: false,
            source: Source::default(),
        }
    }

    pub(crate) fn unavailable(name: &str, cause: impl fmt::Display) -> Self {
        Self::new(StateErrorKind::Unavailable, name, cause)
    }

    /// Failure to encode or decode `what`.
    pub(crate) fn encoding(name: &str, what: &str, cause: impl fmt::Display) -> Self {
        let remedy = "use the types of the nodes, without `flatten`, `untagged`, `skip_serializing_if` or `serde_json::Value`. \
                      A new variant of an answer or a reply is only for new commands and queries";
        Self::new(
            StateErrorKind::Encoding,
            name,
            format!("{what} does not fit its type: {cause}; {remedy}"),
        )
    }

    /// Like [`Self::encoding`], with the error of the encoder or decoder as the source.
    pub(crate) fn of_codec(name: &str, what: &str, error: BoxError) -> Self {
        Self::encoding(name, what, &error).with_source(error)
    }

    pub(crate) fn answer_lost(name: &str, cause: impl fmt::Display) -> Self {
        Self::new(StateErrorKind::AnswerLost, name, cause).or_acted(true)
    }

    pub(crate) fn too_large(name: &str, what: &str, size: usize, limit: usize) -> Self {
        Self::new(
            StateErrorKind::MessageTooLarge,
            name,
            format!("{what} has {size} bytes, and the fixed limit is {limit}; split it"),
        )
    }

    /// Error for a failed call to a node. The error counts as transient, unless a retry would fail in the same way.
    pub(crate) fn of_call(name: &str, error: &CallError) -> Self {
        let error_of_state = match error {
            CallError::Revoked { .. } | CallError::Incompatible { .. } => {
                Self::new(StateErrorKind::of_code(error.code()), name, error)
            }
            CallError::Rejected(_) if error.code() == "unknown-method" => {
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

    pub(crate) fn is(&self, kind: StateErrorKind) -> bool {
        self.kind == kind
    }

    /// Whether another attempt, or another node, may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        self.is(StateErrorKind::Unavailable)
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

/// Includes the error code, by which the error can be looked up in `docs/errors.md`.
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

/// Kind of a [`StateError`]. On the wire it is its [code](Self::code), so the order of the variants does not matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum StateErrorKind {
    /// No replica has served the request. A handle retries the request until its deadline.
    Unavailable,
    /// The node, or the cluster, has no state of this name.
    UnknownState,
    /// All replicas have stopped, or the state's Raft group has lost commands.
    Stopped,
    /// The node of the handle has stopped.
    NotRunning,
    /// The command needs a version that is not in use yet.
    UpgradePending,
    /// The client's certificate does not grant access to the keys under `rivven/states/NAME/`.
    NotGranted,
    /// A message cannot be encoded or decoded as its type.
    Encoding,
    /// A message exceeds its fixed limit.
    MessageTooLarge,
    /// The state does not accept JSON, because it does not set `SERVES_JSON`.
    ServesNoJson,
    /// The program's `query` has failed.
    QueryFailed,
    /// The state's timer has failed: the next timer could not be determined, or the timer stays due although its
    /// command was applied repeatedly.
    WorkFailed,
    /// The command was applied, but no replica has given its answer.
    AnswerLost,
    /// An operator has skipped the command.
    CommandSkipped,
    /// The caller has already used this idempotency key for another command.
    KeyReused,
    /// The state remembers only a limited number of idempotency keys, and this caller has used up its share.
    TooManyKeys,
    /// The state has reached the size limit `state-size`.
    SizeQuota,
    /// The client has reached the limit on watches that `client-watches` sets.
    WatchQuota,
    /// The node's disk has no free space left, apart from the space that is reserved for the cluster's Raft log.
    DiskFull,
    /// Too many commands or queries wait.
    Overloaded,
    /// Error code that has no variant of its own, because it comes from the transport or from a later release. Only
    /// [`Self::of_code`] creates `Other`, so `Other` never holds the code of another variant.
    Other(String),
}

impl StateErrorKind {
    /// All variants but [`Self::Other`].
    const NAMED: [Self; 19] = [
        Self::Unavailable,
        Self::UnknownState,
        Self::Stopped,
        Self::NotRunning,
        Self::UpgradePending,
        Self::NotGranted,
        Self::Encoding,
        Self::MessageTooLarge,
        Self::ServesNoJson,
        Self::QueryFailed,
        Self::WorkFailed,
        Self::AnswerLost,
        Self::CommandSkipped,
        Self::KeyReused,
        Self::TooManyKeys,
        Self::SizeQuota,
        Self::WatchQuota,
        Self::DiskFull,
        Self::Overloaded,
    ];

    pub(crate) fn of_code(code: &str) -> Self {
        let named = Self::NAMED.into_iter().find(|kind| kind.code() == code);
        named.unwrap_or_else(|| Self::Other(code.to_owned()))
    }

    fn code(&self) -> &str {
        match self {
            Self::Unavailable => "state-unavailable",
            Self::UnknownState => "state-unknown",
            Self::Stopped => "state-stopped",
            Self::NotRunning => "not-running",
            Self::UpgradePending => "state-upgrade-pending",
            Self::NotGranted => "state-not-granted",
            Self::Encoding => "state-encoding",
            Self::MessageTooLarge => "state-message-too-large",
            Self::ServesNoJson => "state-serves-no-json",
            Self::QueryFailed => "query-failed",
            Self::WorkFailed => "state-work-failed",
            Self::AnswerLost => "answer-lost",
            Self::CommandSkipped => "command-skipped",
            Self::KeyReused => "command-key-reused",
            Self::TooManyKeys => "too-many-command-keys",
            Self::SizeQuota => "state-size-quota",
            Self::WatchQuota => "watch-quota",
            Self::DiskFull => "state-disk-full",
            Self::Overloaded => "overloaded",
            Self::Other(code) => code,
        }
    }
}

impl From<String> for StateErrorKind {
    fn from(code: String) -> Self {
        Self::of_code(&code)
    }
}

impl From<StateErrorKind> for String {
    fn from(kind: StateErrorKind) -> Self {
        kind.code().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{decode, encode};

    #[test]
    fn an_error_is_encoded_as_its_code_its_message_and_its_outcome() {
        let later_kind = StateErrorKind::of_code("of-a-later-release");
        for kind in StateErrorKind::NAMED.into_iter().chain([later_kind]) {
            let error = StateError::new(kind, "bank", "cause").or_acted(true);
            let bytes = encode(&error).unwrap();
            assert_eq!(bytes, encode(&(error.code(), "state bank: cause", true)).unwrap());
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
