//! Definition of every metric in this crate.

use rivven_types::{Metric, define_metrics};

/// Labels of metrics that are counted per peer.
const CLASS: &[&str] = &["peer", "class"];
const OUTCOME: &[&str] = &["peer", "class", "outcome"];

define_metrics! {
    CALLS_STARTED = "rivven_transport_calls_started_total", Counter, CLASS,
        "Calls that this node started.";
    CALLS = "rivven_transport_calls_total", Counter, OUTCOME,
        "Calls of this node that ended, by the outcome that the caller saw.";
    CALL_SECONDS = "rivven_transport_call_seconds", Histogram, CLASS,
        "Time from the start of an answered call to its response, queues included.";
    SENT_BYTES = "rivven_transport_sent_bytes_total", Counter, CLASS,
        "Bytes of requests and responses that this node sent, without their frames.";
    RECEIVED_BYTES = "rivven_transport_received_bytes_total", Counter, CLASS,
        "Bytes of requests and responses that this node received, without their frames.";
    SERVED_STARTED = "rivven_transport_served_started_total", Counter, CLASS,
        "Calls of peers whose handler was started here.";
    SERVED = "rivven_transport_served_total", Counter, OUTCOME,
        "Calls of peers whose handler ended here, by outcome.";
    SERVED_SECONDS = "rivven_transport_served_seconds", Histogram, CLASS,
        "Duration of handlers that answered.";
    HANDLER_CALLS = "rivven_transport_handler_calls_total", Counter, &["method", "outcome"],
        "Calls of a program's methods that ended on this node: `answered`, `failed`, `panicked` or `given-up`.";
    REFUSED = "rivven_transport_refused_total", Counter, &["class", "reason"],
        "Calls and transfers of peers that were refused before their handler started, by the code of the refusal.";
    TRANSFERS = "rivven_transport_transfers_total", Counter, &["direction", "transfer", "outcome"],
        "Transfers that ended, by transfer type and outcome.";
    TRANSFER_BYTES = "rivven_transport_transfer_bytes_total", Counter, &["peer", "direction", "transfer"],
        "Bytes of transfer content, without frames; repeated bytes count again.";
    CONNECTIONS = "rivven_transport_connections", Gauge, &["side", "purpose"],
        "Connections after both hellos, by the side that dialled and by purpose.";
    HANDSHAKE_FAILURES = "rivven_transport_handshake_failures_total", Counter, &["side", "reason"],
        "Connections that failed before both hellos, by the side that dialled and by reason.";
    SEALED = "rivven_transport_datagrams_sealed_total", Counter, &[],
        "Datagrams encrypted for sending.";
    SEALED_BYTES = "rivven_transport_datagram_sealed_bytes_total", Counter, &[],
        "Bytes of the datagrams encrypted for sending, with the overhead of encryption.";
    OPENED = "rivven_transport_datagrams_opened_total", Counter, &[],
        "Datagrams received that are authentic and not repeated.";
    OPENED_BYTES = "rivven_transport_datagram_opened_bytes_total", Counter, &[],
        "Bytes of the datagrams received, with the overhead of encryption.";
    DROPPED = "rivven_transport_datagrams_dropped_total", Counter, &["reason"],
        "Datagrams received and dropped, by the code of the error.";
}

/// Registers the descriptions with the recorder. Idempotent.
pub(super) fn describe() {
    METRICS.iter().for_each(Metric::describe);
}
