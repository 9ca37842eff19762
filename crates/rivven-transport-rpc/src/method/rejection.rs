//! [`Rejection`]: the answer to a call that was refused, or whose handler has failed.
//!
//! Only the library says that a call of a program was not done, because only the library knows that the handler has not
//! begun. So a rejection has an *origin*, which the router sets for each error that leaves the handler of a program.

use std::fmt;

use rivven_types::{Code, Delivery, Explain, Explanation, codes, internal::encoding};
use serde::{Deserialize, Serialize};

use crate::limits::MAX_REJECTION_TEXT;

/// Text between the cause and the remedy in a message.
const BEFORE_REMEDY: &str = "; ";

/// Error of a handler, or refusal of a call before its handler has begun.
///
/// An error that the handler of a program returns has the outcome [`Unknown`](crate::Outcome::Unknown) for the caller, since
/// the handler may have acted. The caller gets its code and its message. A code with which the library refuses calls, such as
/// `overloaded`, arrives as `maybe-executed`, so a handler can pass on the error of any call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// Stable code in kebab case, such as `unknown-method`.
    pub code: String,
    /// Cause and remedy, for people.
    pub message: String,
    #[serde(skip)]
    origin: Origin,
    /// Length of the cause in `message`, if a remedy follows it.
    #[serde(skip)]
    cause_len: Option<usize>,
}

/// Maker of a rejection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Origin {
    /// The library, or a handler of this project. Its code tells the outcome.
    #[default]
    Library,
    /// The handler of a program, with a code of its own.
    Handler,
    /// A peer of release 0.1.5, which sends no origin.
    Unstated,
}

/// Origin on the wire, between the message and the length of its cause. Release 0.1.5 reads no further than the message.
#[derive(Serialize, Deserialize)]
enum WireOrigin<'a> {
    Library,
    /// Has the handler's code. The code that precedes the message is `maybe-executed`, which every release understands.
    Handler(&'a str),
}

/// Converts an I/O error to the rejection `storage-failed`, for handlers that use files.
impl From<std::io::Error> for Rejection {
    fn from(error: std::io::Error) -> Self {
        Self::new(codes::STORAGE_FAILED, error.to_string())
    }
}

impl From<Explanation> for Rejection {
    fn from(explanation: Explanation) -> Self {
        let rejection = Self::new(explanation.code, explanation.cause);
        match explanation.remedy {
            Some(remedy) => rejection.with_remedy(remedy),
            None => rejection,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Explain for Rejection {
    fn explain(&self) -> Explanation {
        let mut explanation = Explanation::from_message(&self.code, &self.message);
        if let Some((cause, remedy)) = self.cause_and_remedy() {
            explanation.cause = cause.to_owned();
            explanation.remedy = Some(remedy.to_owned());
        }
        match self.follows_action() {
            true => explanation.with_outcome(true),
            false => explanation,
        }
    }
}

impl Rejection {
    /// Creates a rejection.
    pub fn new(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            origin: Origin::Library,
            cause_len: None,
        }
    }

    /// Creates the rejection `maybe-executed`, for a failure that needs no code of its own.
    ///
    /// Callers repeat an [idempotent](crate::Method::IS_IDEMPOTENT) request after it.
    pub fn maybe_executed(cause: impl fmt::Display) -> Self {
        Self::new(codes::MAYBE_EXECUTED, cause.to_string())
    }

    /// Appends `remedy` to the message. The caller's [`Explain::explain`] returns cause and remedy apart.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl fmt::Display) -> Self {
        self.cause_len.get_or_insert(self.message.len());
        self.message = format!("{}{BEFORE_REMEDY}{remedy}", self.message);
        self
    }

    /// Stable code in kebab case. `rivven-node explain CODE` describes those of the library.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Both parts of the message. `None` without a remedy, and if the message was changed or cut short.
    fn cause_and_remedy(&self) -> Option<(&str, &str)> {
        let (cause, rest) = self.message.split_at_checked(self.cause_len?)?;
        Some((cause, rest.strip_prefix(BEFORE_REMEDY)?))
    }

    /// Statement that the library makes with this code about the fate of a call.
    fn delivery(&self) -> Option<Delivery> {
        codes::find(&self.code).and_then(Code::delivery)
    }

    /// Decodes the rejection that a peer has sent.
    pub(crate) fn decode(body: &[u8]) -> Self {
        let malformed = || Self::new(codes::MALFORMED_REJECTION, "the peer's rejection cannot be read");
        let Ok((mut rejection, rest)) = encoding::take_from_bytes::<Self>(body) else {
            return malformed();
        };
        if rest.is_empty() {
            rejection.origin = Origin::Unstated;
            return rejection;
        }
        let Ok((origin, cause_len)) = encoding::from_bytes(rest) else {
            return malformed();
        };
        rejection.cause_len = cause_len;
        match origin {
            WireOrigin::Library => rejection,
            WireOrigin::Handler(code) => {
                code.clone_into(&mut rejection.code);
                rejection.of_handler()
            }
        }
    }

    /// Marks this rejection as the error of the handler of a program.
    pub(crate) fn of_handler(mut self) -> Self {
        if matches!(self.delivery(), Some(Delivery::Refused | Delivery::Undelivered)) {
            let with_code = |cause: &str| Self::maybe_executed(format_args!("{cause} ({})", self.code));
            return match self.cause_and_remedy() {
                Some((cause, remedy)) => with_code(cause).with_remedy(remedy),
                None => with_code(&self.message),
            };
        }
        self.origin = match self.code == codes::MAYBE_EXECUTED {
            true => Origin::Library,
            false => Origin::Handler,
        };
        self
    }

    /// Settles the origin of the answer to a call of a program, if the peer has stated none.
    ///
    /// A code of a refusal is trusted although a handler can have passed it on. Otherwise calls would fail whenever such a
    /// peer shuts down for its upgrade.
    pub(crate) fn for_program(self) -> Self {
        match self.origin == Origin::Unstated && self.delivery() != Some(Delivery::Refused) {
            true => self.of_handler(),
            false => self,
        }
    }

    /// Whether the handler may have acted before this rejection was made.
    pub(crate) fn follows_action(&self) -> bool {
        self.origin == Origin::Handler || self.delivery() == Some(Delivery::Handled)
    }

    /// Encodes this rejection, with at most [`MAX_REJECTION_TEXT`] bytes of its code and of its message.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let code = truncated(&self.code);
        let message = truncated(&self.message);
        let encoded = match self.origin {
            Origin::Library => encoding::to_vec(&(code, message, WireOrigin::Library, self.cause_len)),
            Origin::Handler => {
                let known_to_all = codes::MAYBE_EXECUTED.as_str();
                encoding::to_vec(&(known_to_all, message, WireOrigin::Handler(code), self.cause_len))
            }
            Origin::Unstated => encoding::to_vec(&(code, message)),
        };
        encoded.ok()
    }
}

fn truncated(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(MAX_REJECTION_TEXT)).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CallError, Outcome};

    fn verdict(rejection: Rejection) -> (String, Outcome) {
        let error = CallError::Rejected(rejection);
        (error.code().to_owned(), error.outcome())
    }

    /// See `docs/formats/wire.md`.
    #[test]
    fn golden_vector() {
        let refusal = Rejection::new("no", "why");
        assert_eq!(refusal.encode().unwrap(), b"\x02no\x03why\x00\x00");
        let failure = refusal.clone().of_handler();
        assert_eq!(
            failure.encode().unwrap(),
            b"\x0emaybe-executed\x03why\x01\x02no\x00"
        );
        let advice = refusal.clone().with_remedy("go");
        assert_eq!(advice.encode().unwrap(), b"\x02no\x07why; go\x00\x01\x03");
        for rejection in [refusal, failure, advice] {
            assert_eq!(Rejection::decode(&rejection.encode().unwrap()), rejection);
        }
    }

    #[test]
    fn a_caller_of_release_0_1_5_takes_no_error_of_a_handler_for_a_refusal() {
        for code in codes::all().map(Code::as_str).chain(["sold-out"]) {
            let sent = Rejection::new(code, "why").of_handler().encode().unwrap();
            let (seen, _): (String, String) = postcard::from_bytes(&sent).unwrap();
            assert_eq!(seen, "maybe-executed", "{code}");
        }
    }

    #[test]
    fn of_a_node_of_release_0_1_5_only_the_refusals_of_the_library_are_not_done() {
        for (sent, code, outcome) in [
            ("shutting-down", "shutting-down", Outcome::NotDone),
            ("unknown-method", "unknown-method", Outcome::NotDone),
            ("not-replicated", "not-replicated", Outcome::Unknown),
            ("sold-out", "sold-out", Outcome::Unknown),
            ("unknown-topic", "maybe-executed", Outcome::Unknown),
        ] {
            let body: Vec<u8> = encoding::to_vec(&(sent, "why")).unwrap();
            let passed_on = Rejection::decode(&body).encode().unwrap();
            assert_eq!(passed_on, body);
            assert_eq!(
                verdict(Rejection::decode(&body).for_program()),
                (code.into(), outcome)
            );
        }
    }

    #[test]
    fn cause_and_remedy_arrive_apart_whatever_they_contain() {
        let refusal = Rejection::new("no", "key `a; b`").with_remedy("use `c; d`");
        for sent in [refusal.clone(), refusal.of_handler()] {
            let explanation = CallError::Rejected(Rejection::decode(&sent.encode().unwrap())).explain();
            assert!(explanation.cause.ends_with("key `a; b`"), "{explanation:?}");
            assert_eq!(explanation.remedy.as_deref(), Some("use `c; d`"));
        }
    }

    #[test]
    fn a_message_that_was_changed_is_all_cause() {
        let mut rejection = Rejection::new("no", "why").with_remedy("go");
        rejection.message = "ää; go".into();
        let explanation = rejection.explain();
        assert_eq!((&*explanation.cause, explanation.remedy), ("ää; go", None));
    }

    #[test]
    fn a_rejection_that_cannot_be_read_has_an_unknown_outcome() {
        for body in [&b"\x09no"[..], b"\x02no\x03why\x07"] {
            let expected = ("malformed-rejection".into(), Outcome::Unknown);
            assert_eq!(verdict(Rejection::decode(body)), expected);
        }
    }
}
