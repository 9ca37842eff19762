//! Codes of transfers.

codes! {
    OF_TRANSFERS = "transfers";

    TRANSFER_INTERRUPTED = "transfer-interrupted", Unavailable {
        "the connection was lost before everything was sent" => "repeat; the transfer resumes",
    }
    TRANSFER_STALLED = "transfer-stalled", Unavailable {
        "the peer accepted no data within the sender's stall timeout" => "check the peer's log, then repeat",
    }
    TRANSFER_DEADLINE = "transfer-deadline", Unavailable {
        "the deadline passed before everything was sent"
            => "repeat with a later deadline; the transfer resumes",
    }
    TRANSFER_SOURCE_FAILED = "transfer-source-failed", Failed {
        "the sender could not read the data" => "correct the cause, then repeat",
    }
    UNKNOWN_TRANSFER = "unknown-transfer", Unavailable, Refused {
        "the peer does not serve this kind of transfer" => "run one release on all nodes",
    }
    TOO_MANY_TRANSFERS = "too-many-transfers", Unavailable, Refused {
        "the sender already has as many transfers to this peer as the peer accepts" => "wait for one to end",
    }
}
