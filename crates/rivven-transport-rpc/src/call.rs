//! Calls: context, deadline, and errors that say whether the peer may have acted.

pub(crate) mod attempts;
pub(crate) mod chain;
pub(crate) mod check;
pub(crate) mod deadline;
pub mod failures;
pub(crate) mod limits;
pub(crate) mod long_polls;
pub(crate) mod parts;
pub(crate) mod trace;

use std::{fmt, time::Duration};

use bytes::Bytes;
use rivven_types::{Explain, Explanation, NodeId, codes, explain, internal::encoding};
use serde::Serialize;
use tokio::time::Instant;

use self::deadline::after;
use crate::{
    PeerIdentity, TraceContext,
    identity::{Rights, Role},
    method::rejection::Rejection,
};

/// Deadline and trace context of a call.
#[derive(Clone, Copy, Debug)]
pub struct CallCtx {
    /// Time at which the caller stops waiting. Sent to the peer as remaining time, so clocks need not agree.
    ///
    /// Capped at [`MAX_CALL_TIME`](crate::MAX_CALL_TIME) from the start of the call.
    pub deadline: Instant,
    /// Trace context sent with the call. `None` uses the context of the surrounding [`TraceContext::scope`],
    /// if that is sampled, or the current span of a [bridge](TraceContext::set_bridge). A call without a context carries
    /// no extra bytes.
    pub trace: Option<TraceContext>,
}

impl CallCtx {
    /// Context with a deadline of `timeout` from now. Any duration is valid.
    #[must_use]
    pub fn timeout(timeout: Duration) -> Self {
        Self::until(after(timeout))
    }

    /// Context with a fixed deadline.
    #[must_use]
    pub const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            trace: None,
        }
    }

    /// Same context with an explicit trace context.
    #[must_use]
    pub const fn with_trace(mut self, trace: TraceContext) -> Self {
        self.trace = Some(trace);
        self
    }

    /// Time left until the deadline; zero once it has passed.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Caller of a method, with its rights, and the deadline and trace context of the call.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Identity of the peer, from its certificate and hello.
    pub peer: PeerIdentity,
    /// Role in the peer's certificate; on an in-process network, the role it joined with. `None` for a caller
    /// without a certificate, which may call [`Method::WITHOUT_CERTIFICATE`](crate::Method::WITHOUT_CERTIFICATE)
    /// only.
    pub role: Option<Role>,
    /// Permissions of the caller, from its certificate. Members, calls of a process to itself, and all endpoints of an
    /// in-process network have [`Rights::MEMBER`].
    pub rights: Rights,
    /// Time at which the caller stops waiting.
    pub deadline: Instant,
    /// Trace context of the caller, if it sent one.
    pub trace: Option<TraceContext>,
}

/// Effect of a failed call at the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The peer has not acted and will not: the call can be repeated safely.
    NotDone,
    /// The peer may have acted: repeat only what is idempotent.
    Unknown,
}

/// Encodes the answer of the handler `name`, of at most `limit` bytes. `what` precedes the length in the error.
pub(crate) fn encode_answer(
    name: &str,
    what: &str,
    answer: &impl Serialize,
    limit: usize,
) -> Result<Bytes, Rejection> {
    let body = encoding::to_vec(answer)
        .map_err(|error| Rejection::new(codes::MALFORMED_RESPONSE, format!("{name}: {error}")))?;
    limit_answer(name, what, body.into(), limit)
}

/// Like [`encode_answer`], for an answer that is encoded already.
pub(crate) fn limit_answer(name: &str, what: &str, body: Bytes, limit: usize) -> Result<Bytes, Rejection> {
    if body.len() > limit {
        let text = format!("{name}: {what}{} bytes, the limit is {limit}", body.len());
        return Err(Rejection::new(codes::RESPONSE_TOO_LARGE, text));
    }
    Ok(body)
}

fn unreachable(node: NodeId) -> String {
    match node {
        0 => "no node was reached".to_owned(),
        node => format!("node {node} is unreachable"),
    }
}

/// Cause of a call without a response. [`CallError::outcome`] says whether the peer may have acted.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No connection to the peer could be made before the deadline. Not done; retry later.
    Unreachable {
        /// The peer; 0 if its node id is not known yet.
        node: NodeId,
        /// Error of the last connection attempt.
        cause: String,
    },
    /// The request did not leave this node. Not done; an immediate retry is safe.
    NotSent {
        /// Reason why it was not sent.
        cause: String,
    },
    /// The connection was lost after the request may have reached the peer, or the response is malformed.
    /// Unknown.
    MaybeExecuted {
        /// The peer.
        node: NodeId,
        /// Reason why the connection ended.
        cause: String,
    },
    /// The deadline passed after the request was sent. Unknown.
    Deadline,
    /// The peer, or this node's queue to it, has too many calls in flight. Not done; back off.
    Overloaded {
        /// The peer.
        node: NodeId,
    },
    /// The call was refused, or its handler has failed; the code says why. Not done only if the library has refused the call
    /// before the handler began.
    Rejected(Rejection),
    /// This node or the peer refused the connection, because a node with the same id and another data
    /// directory is connected. Not done; retries fail until one of the two processes has ended.
    DuplicateNode {
        /// Description of the refusal.
        cause: String,
    },
    /// The peer refuses this node because it has been removed from the cluster. Not done; retries fail until
    /// the node is added again.
    Removed {
        /// The peer.
        node: NodeId,
        /// Message of the peer.
        cause: String,
    },
    /// The peer refuses this node, because it has already seen a later start of it. So this node runs on an old copy of its
    /// data directory. Not done; retries fail.
    Superseded {
        /// Message of the peer.
        cause: String,
    },
    /// The peer refuses the certificate of this program, because it is revoked. Not done; retries fail until the
    /// program has another certificate.
    Revoked {
        /// Message of the peer.
        cause: String,
    },
    /// The two nodes share no protocol version, or belong to different clusters. Not done.
    Incompatible {
        /// Description of the mismatch.
        cause: String,
    },
    /// The peer has as many connections of clients as it allows. Not done; retries fail until one of them has ended.
    TooManyClients {
        /// Message of the peer, which names the limit.
        cause: String,
    },
}

impl CallError {
    /// Whether the peer may have acted on the call.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Rejected(rejection) if rejection.follows_action() => Outcome::Unknown,
            Self::Unreachable { .. }
            | Self::NotSent { .. }
            | Self::Overloaded { .. }
            | Self::Rejected(_)
            | Self::DuplicateNode { .. }
            | Self::Removed { .. }
            | Self::Superseded { .. }
            | Self::Revoked { .. }
            | Self::TooManyClients { .. }
            | Self::Incompatible { .. } => Outcome::NotDone,
            Self::MaybeExecuted { .. } | Self::Deadline => Outcome::Unknown,
        }
    }
}

explain! {
    impl CallError -> &str, Outcome {
        Self::Unreachable { node, cause } => UNREACHABLE("{}: {cause}", unreachable(*node)),
        Self::NotSent { cause } => NOT_SENT("the request was not sent: {cause}"),
        Self::MaybeExecuted { node, cause } =>
            MAYBE_EXECUTED("the call to node {node} was interrupted: {cause}"),
        Self::Deadline => DEADLINE("no response before the deadline"),
        Self::Overloaded { node } => OVERLOADED(
                "too many calls in flight to node {node} (the fixed limit is {} of one method and key, and \
                 {} that wait)",
                crate::limits::MAX_IN_FLIGHT,
                crate::limits::MAX_WAITING,
            ),
        Self::Rejected(rejection) => from(FromPeer(rejection)),
        Self::DuplicateNode { cause } => DUPLICATE_NODE_ID("duplicate node id: {cause}"),
        Self::Removed { node, cause } => MEMBER_REMOVED("node {node} refuses this node: {cause}"),
        Self::Superseded { cause } => SUPERSEDED("{cause}"),
        Self::Revoked { cause } => CERTIFICATE_REVOKED("{cause}"),
        Self::Incompatible { cause } => INCOMPATIBLE("incompatible peer: {cause}"),
        Self::TooManyClients { cause } => TOO_MANY_CLIENTS("{cause}"),
    }
}

/// Rejection as its caller reports it.
pub(crate) struct FromPeer<'a>(pub(crate) &'a Rejection);

impl<'a> FromPeer<'a> {
    pub(crate) fn code(&self) -> &'a str {
        self.0.code()
    }

    fn context(&self) -> &'static str {
        match self.0.follows_action() {
            true => "failed at the peer: ",
            false => "refused by the peer: ",
        }
    }
}

impl fmt::Display for FromPeer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{} ({})", self.context(), self.0, self.code())
    }
}

impl Explain for FromPeer<'_> {
    fn explain(&self) -> Explanation {
        self.0.explain().after(self.context())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MAX_REJECTION_TEXT;

    #[test]
    fn long_texts_are_truncated_between_two_characters() {
        let long = Rejection::new("c".repeat(5_000), "ä".repeat(5_000));
        let cut: Rejection = postcard::from_bytes(&failures::encode(&long).unwrap()).unwrap();
        assert_eq!(
            (cut.code.len(), cut.message.len()),
            (MAX_REJECTION_TEXT, MAX_REJECTION_TEXT)
        );
        let odd = Rejection::new("code", format!("a{}", "ä".repeat(5_000)));
        let cut: Rejection = postcard::from_bytes(&failures::encode(&odd).unwrap()).unwrap();
        assert_eq!(
            (cut.code.as_str(), cut.message.len()),
            ("code", MAX_REJECTION_TEXT - 1)
        );
    }

    #[test]
    fn a_lost_response_leaves_the_outcome_unknown() {
        let check = |code: &str, expected| {
            assert_eq!(
                CallError::Rejected(Rejection::new(code, "")).outcome(),
                expected,
                "{code}"
            );
        };
        check("unknown-method", Outcome::NotDone);
        check("malformed-response", Outcome::Unknown);
        check("response-too-large", Outcome::Unknown);
        check(&Rejection::maybe_executed("written").code, Outcome::Unknown);
    }
}
