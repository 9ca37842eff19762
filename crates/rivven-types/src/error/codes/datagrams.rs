//! Codes of gossip datagrams.

codes! {
    OF_DATAGRAMS = "datagrams";

    DATAGRAM_NOT_AUTHENTIC = "datagram-not-authentic", Invalid {
        "the sender has another gossip key or belongs to another cluster, or the datagram was altered"
            => "if it persists, compare `gossip.key` on both nodes",
    }
    DATAGRAM_VERSION = "datagram-version", Invalid {
        "the datagram has the format of another release" => "run one release",
    }
    DATAGRAM_UNKNOWN_KEY = "datagram-unknown-key", Invalid {
        "this node or the sender missed a key rotation"
            => "nothing; the node that is behind fetches the newer keys",
    }
    DATAGRAM_NO_KEYS = "datagram-no-keys", Invalid {
        "this node has no gossip keys yet and sends nothing"
            => "nothing; it gets them from its peers. Without any `gossip.key`, the first Raft leader \
                creates them",
    }
    DATAGRAM_REPLAYED = "datagram-replayed", Invalid {
        "the datagram was received before" => "nothing",
    }
    DATAGRAM_STALE_EPOCH = "datagram-stale-epoch", Invalid {
        "the datagram comes from an earlier start of its sender" => "nothing",
    }
    DATAGRAM_TOO_SHORT = "datagram-too-short", Invalid {
        "the datagram does not belong to this protocol" => "find its sender",
    }
    DATAGRAM_TOO_LONG = "datagram-too-long", Invalid {
        "the datagram does not belong to this protocol" => "find its sender",
    }
    DATAGRAM_NOT_PLAIN = "datagram-not-plain", Invalid {
        "a member without encryption received an encrypted datagram" => "give the key to every member",
    }
    DATAGRAM_KEY_EXHAUSTED = "datagram-key-exhausted", Failed {
        "this start of the node has used all datagram counters" => "restart the node",
    }
}
