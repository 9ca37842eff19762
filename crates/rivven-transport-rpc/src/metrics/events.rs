//! Metrics of rare events, without cached handles: connections, refusals, transfers.
//!
//! Each label has a fixed set of values, or one for each transfer type of this program.

use metrics::{Counter, Gauge, counter, gauge};

use super::names::{CONNECTIONS, HANDSHAKE_FAILURES, REFUSED, TRANSFER_BYTES, TRANSFERS};
use crate::Rejection;

/// Side that opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialler {
    /// This node.
    Us,
    /// The peer.
    Peer,
}

impl Dialler {
    const fn label(self) -> &'static str {
        match self {
            Self::Us => "dialled",
            Self::Peer => "accepted",
        }
    }

    /// Counts a failed handshake. `reason` is one of a fixed set of words.
    pub fn handshake_failed(self, reason: &'static str) {
        counter!(HANDSHAKE_FAILURES, "side" => self.label(), "reason" => reason).increment(1);
    }

    /// Counts a connection until the result is dropped.
    pub fn connected(self, purpose: &'static str) -> impl Send + use<> {
        let gauge = gauge!(CONNECTIONS, "side" => self.label(), "purpose" => purpose);
        gauge.increment(1);
        Connected(gauge)
    }
}

/// Counts a connection as up until it is dropped.
struct Connected(Gauge);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

/// Counts a request or transfer that was refused before its handler ran. Only for this crate's own
/// rejections, which have a fixed set of codes.
pub(crate) fn refused(class: &'static str, rejection: &Rejection) {
    counter!(REFUSED, "class" => class, "reason" => rejection.code.clone()).increment(1);
}

/// Direction in which the content of a transfer flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// To the peer.
    Sent,
    /// From the peer.
    Received,
}

impl Direction {
    const fn label(self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Received => "received",
        }
    }
}

/// Metrics of a transfer in progress. Counted as given up if dropped before its end.
pub(crate) struct TransferMetrics {
    direction: Direction,
    transfer: &'static str,
    outcome: &'static str,
    bytes: Counter,
}

impl TransferMetrics {
    /// Starts the metrics of a transfer.
    ///
    /// `transfer` must be the name of a type in this program, never text from a peer. `peer` is a
    /// [`CallMetrics::label`](super::CallMetrics::label).
    pub(crate) fn begin(direction: Direction, transfer: &'static str, peer: String) -> Self {
        Self {
            direction,
            transfer,
            outcome: "given-up",
            bytes: counter!(
                TRANSFER_BYTES,
                "peer" => peer,
                "direction" => direction.label(),
                "transfer" => transfer
            ),
        }
    }

    /// Counter for the bytes of the content.
    pub(crate) fn bytes(&self) -> Counter {
        self.bytes.clone()
    }

    /// Sets the outcome of the transfer, one of a fixed set of words.
    pub(crate) const fn ended(&mut self, outcome: &'static str) {
        self.outcome = outcome;
    }
}

impl Drop for TransferMetrics {
    fn drop(&mut self) {
        counter!(
            TRANSFERS,
            "direction" => self.direction.label(),
            "transfer" => self.transfer,
            "outcome" => self.outcome
        )
        .increment(1);
    }
}
