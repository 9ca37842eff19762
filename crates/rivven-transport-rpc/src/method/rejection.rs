//! [`Rejection`]: the answer to a call that was refused, or whose handler has failed.
//!
//! Only the library says that a call of a program was not done, because only the library knows that the handler has not
//! begun. So a rejection has an *origin*, which the router sets for each error that leaves the handler of a program.

use rivven_types::internal::encoding;
use serde::{Deserialize, Serialize};

use crate::limits::MAX_REJECTION_TEXT;

/// Rejection code: the handler ran, but its response could not be encoded.
pub(crate) const MALFORMED_RESPONSE: &str = "malformed-response";
/// Rejection code: the handler ran, but its response exceeds the limit of its method.
pub(crate) const RESPONSE_TOO_LARGE: &str = "response-too-large";
/// Rejection code: the peer's rejection cannot be decoded, so it may be the error of a handler.
pub(crate) const MALFORMED_REJECTION: &str = "malformed-rejection";

/// Code of a call that may have taken effect: it was interrupted, or its handler has failed.
pub(crate) const MAYBE_EXECUTED: &str = "maybe-executed";

/// Codes with which a node refuses a call or a transfer of a program before the handler begins.
const REFUSAL_CODES: [&str; 20] = [
    "append-quota",
    "certificate-expired",
    "certificate-required",
    "leadership-released",
    "leadership-superseded",
    "leadership-unconfirmed",
    "malformed-request",
    "node-removed",
    "node-stopped",
    "not-open",
    "overloaded",
    "replica-failed",
    "request-quota",
    "request-too-large",
    "role-not-allowed",
    "shutting-down",
    "too-many-transfers",
    "unknown-method",
    "unknown-transfer",
    "wrong-class",
];

/// Further codes that tell a caller that its request has reached no handler.
const UNDELIVERED_CODES: [&str; 13] = [
    "certificate-revoked",
    "duplicate-node-id",
    "incompatible",
    "leaderless",
    "member-removed",
    "method-not-granted",
    "no-node-answered",
    "not-sent",
    "superseded",
    "too-many-clients",
    "unknown-partition",
    "unknown-topic",
    "unreachable",
];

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

/// Origin on the wire, after the code and the message. Release 0.1.5 ignores it.
#[derive(Serialize, Deserialize)]
enum WireOrigin<'a> {
    Library,
    /// Has the handler's code. The code that precedes the message is `maybe-executed`, which every release understands.
    Handler(&'a str),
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
            origin: Origin::Library,
        }
    }

    /// Creates the rejection `maybe-executed`, for a failure that needs no code of its own.
    ///
    /// Callers repeat an [idempotent](crate::Method::IS_IDEMPOTENT) request after it.
    pub fn maybe_executed(cause: impl std::fmt::Display) -> Self {
        Self::new(MAYBE_EXECUTED, cause.to_string())
    }

    /// Decodes the rejection that a peer has sent.
    pub(crate) fn decode(body: &[u8]) -> Self {
        let malformed = || Self::new(MALFORMED_REJECTION, "the peer's rejection cannot be read");
        let Ok((mut rejection, rest)) = encoding::take_from_bytes::<Self>(body) else {
            return malformed();
        };
        if rest.is_empty() {
            rejection.origin = Origin::Unstated;
            return rejection;
        }
        match encoding::from_bytes(rest) {
            Ok(WireOrigin::Library) => rejection,
            Ok(WireOrigin::Handler(code)) => Self::new(code, rejection.message).of_handler(),
            Err(_) => malformed(),
        }
    }

    /// Marks this rejection as the error of the handler of a program.
    pub(crate) fn of_handler(mut self) -> Self {
        let code = self.code.as_str();
        if REFUSAL_CODES.contains(&code) || UNDELIVERED_CODES.contains(&code) {
            return Self::maybe_executed(format_args!("{} ({code})", self.message));
        }
        self.origin = match code {
            MAYBE_EXECUTED => Origin::Library,
            _ => Origin::Handler,
        };
        self
    }

    /// Settles the origin of the answer to a call of a program, if the peer has stated none.
    ///
    /// A code of a refusal is trusted although a handler can have passed it on. Otherwise calls would fail whenever such a
    /// peer shuts down for its upgrade.
    pub(crate) fn for_program(self) -> Self {
        match self.origin == Origin::Unstated && !REFUSAL_CODES.contains(&self.code.as_str()) {
            true => self.of_handler(),
            false => self,
        }
    }

    /// Whether the handler may have acted before this rejection was made.
    pub(crate) fn follows_action(&self) -> bool {
        let codes = [
            MALFORMED_RESPONSE,
            RESPONSE_TOO_LARGE,
            MALFORMED_REJECTION,
            MAYBE_EXECUTED,
        ];
        self.origin == Origin::Handler || codes.contains(&self.code.as_str())
    }

    /// Encodes this rejection, with at most [`MAX_REJECTION_TEXT`] bytes of its code and of its message.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let code = truncated(&self.code);
        let message = truncated(&self.message);
        let encoded = match self.origin {
            Origin::Library => encoding::to_vec(&(code, message, WireOrigin::Library)),
            Origin::Handler => encoding::to_vec(&(MAYBE_EXECUTED, message, WireOrigin::Handler(code))),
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
        assert_eq!(refusal.encode().unwrap(), b"\x02no\x03why\x00");
        let failure = refusal.clone().of_handler();
        assert_eq!(failure.encode().unwrap(), b"\x0emaybe-executed\x03why\x01\x02no");
        for rejection in [refusal, failure] {
            assert_eq!(Rejection::decode(&rejection.encode().unwrap()), rejection);
        }
    }

    #[test]
    fn a_caller_of_release_0_1_5_takes_no_error_of_a_handler_for_a_refusal() {
        for code in REFUSAL_CODES
            .into_iter()
            .chain(UNDELIVERED_CODES)
            .chain(["sold-out"])
        {
            let sent = Rejection::new(code, "why").of_handler().encode().unwrap();
            let (seen, _): (String, String) = postcard::from_bytes(&sent).unwrap();
            assert_eq!(seen, MAYBE_EXECUTED, "{code}");
        }
    }

    #[test]
    fn of_a_node_of_release_0_1_5_only_the_refusals_of_the_library_are_not_done() {
        for (sent, code, outcome) in [
            ("shutting-down", "shutting-down", Outcome::NotDone),
            ("unknown-method", "unknown-method", Outcome::NotDone),
            ("not-replicated", "not-replicated", Outcome::Unknown),
            ("sold-out", "sold-out", Outcome::Unknown),
            ("unknown-topic", MAYBE_EXECUTED, Outcome::Unknown),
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
    fn a_rejection_that_cannot_be_read_has_an_unknown_outcome() {
        for body in [&b"\x09no"[..], b"\x02no\x03why\x07"] {
            let expected = (MALFORMED_REJECTION.into(), Outcome::Unknown);
            assert_eq!(verdict(Rejection::decode(body)), expected);
        }
    }
}
