//! Errors of transfers, and the possible outcomes at the receiver.

use std::{io, time::Duration};

use rivven_types::{NodeId, codes, explain};

use crate::{CallError, Outcome, Rejection, call::FromPeer};

/// Cause of a transfer without a receipt. [`TransferError::outcome`] says whether the peer may have processed
/// the complete transfer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// No byte of the content was sent: the peer cannot be reached, or has too many transfers. Not done.
    #[error(transparent)]
    NotBegun(CallError),
    /// The transfer was refused, or its handler has failed; the code says why. Not done only if the library has refused the
    /// transfer before the handler began.
    Rejected(Rejection),
    /// The transfer ended before all of it was sent. Not done. The peer may keep the received part, so that a
    /// retry continues from there.
    Interrupted {
        /// The peer.
        node: NodeId,
        /// Offset up to which the peer has acknowledged the bytes.
        held: u64,
        /// Reason for the interruption.
        cause: Interruption,
    },
    /// The connection was lost, or time ran out, after everything was sent. Unknown.
    MaybeExecuted {
        /// The peer.
        node: NodeId,
        /// Reason why the receipt is missing.
        cause: String,
    },
}

/// Reason why a transfer was interrupted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Interruption {
    /// The connection was lost, or the peer violated the protocol. Retry.
    Lost(String),
    /// The peer has acknowledged nothing for this long: its handler hangs, or the network does not deliver.
    /// Retry, and check the peer's log.
    Stalled(Duration),
    /// The deadline of the transfer has passed. Retry with a later one.
    Deadline,
    /// The source of the bytes failed on this node. The peer was informed that no more bytes follow.
    Source(#[source] io::Error),
}

explain! {
    impl Interruption -> &'static str {
        Self::Lost(cause) => TRANSFER_INTERRUPTED("{cause}"),
        Self::Stalled(duration) => TRANSFER_STALLED("no progress for {duration:?}"),
        Self::Deadline => TRANSFER_DEADLINE("its deadline has passed"),
        Self::Source(error) => TRANSFER_SOURCE_FAILED("its source failed: {error}"),
    }
}

impl TransferError {
    /// Whether the peer may have processed the complete transfer.
    ///
    /// Ignores what a handler does with an incomplete transfer, such as keeping its bytes for the next
    /// attempt.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NotBegun(error) => error.outcome(),
            Self::Rejected(rejection) => CallError::Rejected(rejection.clone()).outcome(),
            Self::Interrupted { .. } => Outcome::NotDone,
            Self::MaybeExecuted { .. } => Outcome::Unknown,
        }
    }

    /// Outcome label in metrics. Excludes rejection codes, because handlers choose them freely.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::NotBegun(_) => "not-begun",
            Self::Rejected(_) => "rejected",
            Self::Interrupted { cause, .. } => cause.code(),
            Self::MaybeExecuted { .. } => codes::MAYBE_EXECUTED.as_str(),
        }
    }
}

explain! {
    impl TransferError -> &str, Outcome {
        Self::NotBegun(error) => from(error),
        Self::Rejected(rejection) => from(FromPeer(rejection)),
        Self::Interrupted { node, held, cause } =>
            from(cause, "the transfer to node {node} ended at byte {held}: "),
        Self::MaybeExecuted { node, cause } =>
            MAYBE_EXECUTED("the transfer to node {node} was sent, and its receipt did not come: {cause}"),
    }
}
