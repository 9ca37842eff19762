//! Codes of the hash ring.

codes! {
    OF_RING = "ring";

    EMPTY_RING = "empty-ring", Conflict {
        "the ring has no nodes" => "add one",
    }
    INVALID_NAME = "invalid-name", Invalid {
        "the name of a node or zone is empty or too long"
            => "choose a name that is not empty, or a shorter one",
    }
    INVALID_VIRTUAL_NODES = "invalid-virtual-nodes", Invalid {
        "the number is outside the documented range" => "choose a number in the range",
    }
    TOO_MANY_TOKENS = "too-many-tokens", Conflict {
        "the ring is at this limit" => "use fewer nodes or virtual nodes",
    }
    INVALID_TABLE = "invalid-table", Invalid {
        "the number of slots or replicas of a slot table is out of range"
            => "choose a number within the limits",
    }
    UNSUPPORTED_SPEC = "unsupported-spec", Conflict {
        "a release with another hash function wrote the ring" => "run that release",
    }
}
