//! Errors of the client of the admin API.

use std::net::SocketAddr;

use hyper::StatusCode;
use rivven_admin::internal::ErrorBody;
use rivven_types::{ErrorClass, Explain, Explanation, codes};

/// Reason why a request has no useful answer. [`ClientError::may_have_happened`] tells whether a change may have
/// taken effect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The request was not sent. Nothing changed; retry at another node.
    #[error("cannot reach {address}: {cause}")]
    Unreachable {
        /// Address of the server.
        address: SocketAddr,
        /// Cause of the failed connection.
        cause: String,
    },
    /// The server has not proved that it knows the token, so neither the token nor the request was sent.
    #[error(
        "the token was not sent, because {address} has not proved that it knows it: {}",
        if *is_earlier_release {
            "it is a node of release 0.1, which has no such proof, or it is no node"
        } else {
            "the token is wrong or revoked, or another program listens there"
        }
    )]
    Unproven {
        /// Address of the server.
        address: SocketAddr,
        /// Whether the server has ignored the challenge, as nodes up to release 0.1.5 do.
        is_earlier_release: bool,
    },
    /// The request was sent, and no answer came. The change may have taken effect.
    #[error("no answer from {address}: {cause}")]
    NoAnswer {
        /// Address of the server.
        address: SocketAddr,
        /// Reason why the answer is missing.
        cause: String,
    },
    /// The server answered with an error, whose body has code, cause and remedy.
    #[error("{} ({})", .body.message, .body.code)]
    Refused {
        /// Status of the answer. Only after a 504 may the change have taken effect.
        status: StatusCode,
        /// Error that the server reports.
        body: ErrorBody,
    },
    /// The server sent an answer that this client cannot parse. The change may have taken effect.
    #[error("the answer of {address} was not understood: {cause}")]
    NotUnderstood {
        /// Address of the server.
        address: SocketAddr,
        /// Cause of the parse error.
        cause: String,
    },
    /// A request over QUIC failed.
    #[error("{0}")]
    Call(Explanation),
}

impl ClientError {
    /// Returns `true` if a change may have happened in spite of the error.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Unproven { .. } => false,
            Self::NoAnswer { .. } | Self::NotUnderstood { .. } => true,
            Self::Refused { status, .. } => *status == StatusCode::GATEWAY_TIMEOUT,
            Self::Call(error) => error.class == ErrorClass::Unknown,
        }
    }

    /// Stable code in kebab case.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Unreachable { .. } => codes::NODE_UNREACHABLE.as_str(),
            Self::Unproven {
                is_earlier_release: true,
                ..
            } => codes::TOKEN_NOT_SENT.as_str(),
            Self::Unproven { .. } => codes::WRONG_TOKEN.as_str(),
            Self::NoAnswer { .. } => codes::NO_ANSWER.as_str(),
            Self::Refused { body, .. } => &body.code,
            Self::NotUnderstood { .. } => codes::ANSWER_NOT_UNDERSTOOD.as_str(),
            Self::Call(error) => error.code(),
        }
    }
}

impl Explain for ClientError {
    fn explain(&self) -> Explanation {
        let explanation = match self {
            Self::Refused { body, .. } => body.explain(),
            Self::Call(error) => error.clone(),
            Self::Unreachable { .. }
            | Self::Unproven { .. }
            | Self::NoAnswer { .. }
            | Self::NotUnderstood { .. } => Explanation::from_message(self.code(), &self.to_string()),
        };
        explanation.with_outcome(self.may_have_happened())
    }
}
