//! Codes of the configuration.

codes! {
    OF_CONFIGURATION = "configuration";

    CONFIG_UNREADABLE = "config-unreadable", Usage {
        "the file cannot be opened, is not UTF-8, or is too large for a configuration"
            => "check the path and its permissions",
    }
    CONFIG_SYNTAX = "config-syntax", Usage {
        "the file is not valid YAML; the message shows line, column and text" => "correct the line",
    }
    CONFIG_UNKNOWN_KEY = "config-unknown-key", Usage {
        "the key does not exist" => "use the key that the message suggests",
    }
    CONFIG_DUPLICATE_KEY = "config-duplicate-key", Usage {
        "a section contains the key twice" => "remove one",
    }
    CONFIG_MISSING_KEY = "config-missing-key", Usage {
        "a required key is missing" => "add it",
    }
    CONFIG_WRONG_TYPE = "config-wrong-type", Usage {
        "the value has the wrong type or does not fit the type's range"
            => "use the type that the message names",
    }
    CONFIG_INVALID_VALUE = "config-invalid-value", Usage {
        "the value is out of range or conflicts with another setting"
            => "the message names the range or the other setting",
    }
    INVALID_TIMING = "invalid-timing", Usage {
        "the election timeout is too short for the heartbeat interval"
            => "widen the timeout or shorten the interval to the values in the message",
    }
    INVALID_PEERS = "invalid-peers", Usage {
        "the list names a peer twice, or has too many voters" => "correct the list",
    }
    GOSSIP_PROTOCOL_PERIOD = "gossip-protocol-period", Usage {
        "the protocol period is not 20 ms to 60 s" => "choose a value in this range",
    }
    GOSSIP_SUSPECT_TIMEOUT = "gossip-suspect-timeout", Usage {
        "the suspicion timeout is shorter than two protocol periods or longer than 1 hour"
            => "choose a value in this range",
    }
    GOSSIP_TOO_MANY_PEERS = "gossip-too-many-peers", Usage {
        "more than 64 known peers are configured" => "list fewer; a few suffice",
    }
    GOSSIP_META_TOO_LONG = "gossip-meta-too-long", Usage {
        "the member metadata exceeds 4,096 bytes" => "shorten it",
    }
    GOSSIP_BROADCAST_TOO_LONG = "gossip-broadcast-too-long", Invalid {
        "a broadcast exceeds 512 bytes" => "split it, or send a reference to the data",
    }
    GOSSIP_BROADCAST_BUSY = "gossip-broadcast-busy", Unavailable {
        "64 broadcasts are in progress" => "repeat after a second",
    }
    GOSSIP_DATAGRAM_LIMIT = "gossip-datagram-limit", Usage {
        "the datagram size limit is out of range" => "keep the default",
    }
}
