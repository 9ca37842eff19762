//! Rejections and errors that are the same for every implementation of the network.

use bytes::Bytes;
use rivven_types::{NodeId, codes};

use super::{CallError, Rejection};
use crate::MethodSpec;

/// Rejection of calls during a shutdown.
pub fn shutting_down() -> Rejection {
    Rejection::new(codes::SHUTTING_DOWN, "this node is shutting down").with_remedy("call another one")
}

/// Returns a rejection if a request of `len` bytes exceeds the size limit of its method.
pub fn refuse_len(spec: &MethodSpec, len: usize) -> Option<Rejection> {
    (len > spec.max_request).then(|| {
        let text = format!("{}: {len} bytes, the limit is {}", spec.name, spec.max_request);
        Rejection::new(codes::REQUEST_TOO_LARGE, text)
    })
}

/// Encodes a rejection, after truncating its code and its message to 4,096 bytes each. The result is always `Some`,
/// because every code and message can be encoded.
pub fn encode(rejection: &Rejection) -> Option<Bytes> {
    rejection.encode().map(Bytes::from)
}

/// Decodes the rejection that a peer has sent.
#[must_use]
pub fn decode(body: &[u8]) -> Rejection {
    Rejection::decode(body)
}

/// Returns the error of a call of a program's method, for a peer that does not tell whether the handler has begun.
#[must_use]
pub fn for_program(error: CallError) -> CallError {
    match error {
        CallError::Rejected(rejection) => CallError::Rejected(rejection.for_program()),
        error => error,
    }
}

/// Error after the shutdown of this node.
pub fn shut_down() -> CallError {
    CallError::NotSent {
        cause: "this node is shut down".into(),
    }
}

/// Returns the error for a call whose deadline passed before any byte of its request was written.
pub fn unsent_in_time() -> CallError {
    CallError::NotSent {
        cause: "its deadline passed before it could leave this node".into(),
    }
}

/// Builds the error of a call that was never sent to `node`, because a preliminary check of the node failed with
/// `error`.
pub fn check_failed(node: NodeId, error: CallError) -> CallError {
    match error {
        CallError::Deadline | CallError::MaybeExecuted { .. } => CallError::Unreachable {
            node,
            cause: error.to_string(),
        },
        error => error,
    }
}
