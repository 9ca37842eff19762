//! Codes of calls between nodes.

codes! {
    OF_CALLS = "calls";

    TOO_MANY_CLIENTS = "too-many-clients", Unavailable, Undelivered {
        "the node has as many connections of clients as it allows. `Client::connect` fails with it once \
         all its addresses say so"
            => "share one client in each program, or raise `max_client_connections`",
    }
    UNREACHABLE = "unreachable", Unavailable, Undelivered {
        "no connection was established before the deadline" => "repeat later",
    }
    NOT_SENT = "not-sent", Unavailable, Undelivered {
        "the request did not leave this node" => "repeat the call after a pause",
    }
    MAYBE_EXECUTED = "maybe-executed", Unknown, Handled {
        "the connection was lost during the call, or after all data of a transfer was sent"
            => "repeat if the call is idempotent",
        "the peer's handler has failed, and may have acted" => "repeat if the call is idempotent",
    }
    DEADLINE = "deadline", Unknown {
        "no answer arrived in time" => "repeat if the call is idempotent",
    }
    CERTIFICATE_REVOKED = "certificate-revoked", Denied, Undelivered {
        "the certificate of this program was [revoked](operating/revoke.md)"
            => "get another certificate, with a new key",
        "the holder of the certificate was revoked, and the certificate is dated before that revocation. \
         The message has the certificate's date"
            => "get another certificate, with a new key. If this certificate is already new, a clock is \
                wrong: correct that clock first",
    }
    INCOMPATIBLE = "incompatible", Unavailable, Undelivered {
        "the nodes share no protocol version, belong to different clusters, or received undecodable bytes"
            => "run one release; check the certificates",
    }
    UNKNOWN_METHOD = "unknown-method", Unavailable, Refused {
        "the peer does not serve this call: it is starting, or runs another release or program"
            => "repeat the call. If the error persists, run one release on all nodes",
    }
    WRONG_CLASS = "wrong-class", Invalid, Refused {
        "the peer does not serve this call" => "run one release on all nodes",
    }
    REQUEST_TOO_LARGE = "request-too-large", TooLarge, Refused {
        "the request exceeds the limit of its call, at the caller or at the peer"
            => "send less, or raise `MAX_BYTES` of the call on the nodes first",
    }
    MALFORMED_REQUEST = "malformed-request", Invalid, Refused {
        "the request cannot be encoded, or the peer has another type for it"
            => "give the call [compatible types](calls.md#change-a-call) in both programs",
    }
    MALFORMED_RESPONSE = "malformed-response", Unknown, Handled {
        "the handler has run, but its answer cannot be encoded, or the caller has another type for it"
            => "give the call [compatible types](calls.md#change-a-call) in both programs",
    }
    RESPONSE_TOO_LARGE = "response-too-large", Unknown, Handled {
        "the handler has run, but its answer exceeds the limit of the call"
            => "answer with less, or raise `MAX_BYTES` of the call",
    }
    MALFORMED_REJECTION = "malformed-rejection", Unknown, Handled {
        "the peer may have executed the call, but its answer cannot be sent or read" => "report this bug",
    }
    SHUTTING_DOWN = "shutting-down", Unavailable, Refused {
        "the peer is starting, stopping or drained" => "repeat on another node",
    }
    STOPPING = "stopping", Unavailable {
        "the peer is starting, stopping or drained" => "repeat on another node",
    }
    NOT_RUNNING = "not-running", Unavailable {
        "the peer is starting, stopping or drained" => "repeat on another node",
    }
    UNKNOWN_ANSWER = "unknown-answer", NotFound {
        "the node has dropped the rest of a long answer. Either the caller did not request the rest \
         within a minute, or the node has [cut off a listing](operating/admin-api.md#listings-and-pages)"
            => "send the request again",
    }
    CERTIFICATE_REQUIRED = "certificate-required", Unauthenticated, Refused {
        "a caller without a certificate may only join" => "join first",
    }
    METHOD_NOT_GRANTED = "method-not-granted", Denied, Undelivered {
        "the caller's certificate is restricted, and lacks the grant for this method of a program"
            => "issue one with `--write rivven/methods/NAME/`",
    }
    NODE_REMOVED = "node-removed", Conflict, Refused {
        "the caller was removed from the cluster; it gets no answers and no gossip keys"
            => "add it again, or stop it",
        "the assignment does not match the registered nodes" => "place the topic again",
    }
    REMOVALS_NOT_APPLIED = "removals-not-applied", Unavailable {
        "the peer withholds its newer gossip keys. It has not yet applied all removals of nodes that \
         preceded these keys, so it cannot tell whether the caller was removed"
            => "nothing; the caller asks another node",
    }
    LEASE_FROM_BEFORE = "lease-from-before", Unavailable {
        "the cluster uses lease reads, and the peer has just started. It may have granted the leader a \
         lease before its restart, so it does not vote until that lease has expired"
            => "nothing; it votes shortly afterwards",
    }
    KEY_REPLACED = "key-replaced", Denied {
        "the caller asks for a renewal with an earlier key than the latest of its node, so it is an old \
         copy of that node"
            => "stop the copy. If it is the real node, someone else has renewed its certificate: [revoke \
                it](operating/revoke.md), and give the node a new key",
    }
    NOT_A_MEMBER = "not-a-member", Denied {
        "the caller is not a member and may only ask to join; its certificate is not renewed"
            => "wait until it has joined, or ask a member",
    }
    SENDER_MISMATCH = "sender-mismatch", Invalid {
        "the message names another node than the sender's certificate"
            => "check which process uses that certificate",
    }
    SNAPSHOT_NOT_READ = "snapshot-not-read", Unavailable {
        "the peer cannot read the snapshot that this node needs" => "check the disk of the peer",
    }
    SNAPSHOT_NOT_RECEIVED = "snapshot-not-received", Unavailable {
        "the peer refused a part of a snapshot" => "nothing; the part is sent again",
    }
    DUPLICATE_NODE_ID = "duplicate-node-id", Conflict, Undelivered {
        "another process uses this node id" => "give each process its own id and certificate",
    }
    LOG_REFILLING = "log-refilling", Unavailable {
        "the peer lacks committed entries, so it refuses its vote to a candidate that may lack them too"
            => "nothing; it votes again once its log is refilled",
    }
}
