//! Codes of founding a cluster.

codes! {
    OF_FOUNDING = "founding";

    ALREADY_INITIALIZED = "already-initialized", Conflict {
        "the Raft group already has members" => "nothing",
    }
    NOT_A_FOUNDER = "not-a-founder", Invalid {
        "the founders do not include this node" => "initialise the group from a founder",
    }
    FOUNDING_UNKNOWN = "founding-unknown", Unavailable {
        "a node could not ask a caller for its founding, and has not served the call; part of a log line"
            => "nothing if it passes; otherwise let UDP pass in both directions",
    }
    FOUNDERS_UNKNOWN = "founders-unknown", Unavailable {
        "a founder was asked to found the cluster before it knew all founders, or after it had found an \
         existing cluster. The code appears only in a log line"
            => "nothing; the request is repeated",
    }
    NOT_LOWEST = "not-lowest", Invalid {
        "a founder was asked to found the cluster by a node that does not have the lowest id. The code \
         appears only in a log line"
            => "nothing; the request is repeated",
    }
    NOT_FOUNDED = "not-founded", Unavailable {
        "the node belongs to no cluster yet"
            => "start the missing founders; if they run, let UDP pass between them",
    }
}
