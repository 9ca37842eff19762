//! Codes of groups of workers.

codes! {
    OF_GROUPS = "groups";

    INVALID_GROUP_REQUEST = "invalid-group-request", Invalid {
        "a name, a subscription, a timeout or an offset is beyond its [limit](streams.md#consumer-groups)"
            => "correct the request, and repeat it",
        "a member joins without a subscription" => "give it a subscription",
        "a value is not in its range" => "choose one that is",
        "the metadata of an offset is too large" => "store less",
    }
    GROUP_NOT_ALLOWED = "group-not-allowed", Denied {
        "the certificate may not write the keys `rivven/groups/NAME/`, or is revoked" => "issue one that may",
    }
    GROUP_LIMIT = "group-limit", Conflict {
        "there are too many members, groups or owned partitions" => "stop some workers",
        "this client has as many members as its [quota](operating/quotas.md) allows"
            => "stop some workers, or raise the setting that the message names",
        "the member's partitions kept changing during a commit of offsets" => "repeat it",
    }
    MEMBER_FENCED = "member-fenced", Conflict {
        "the member has lost the partition, or its epoch is outdated. The offset was not stored"
            => "stop working on the partition",
    }
    UNKNOWN_GROUP_MEMBER = "unknown-group-member", Conflict {
        "the member has left, or its session has ended" => "give up all partitions and join again",
    }
    MEMBER_NAME_IN_USE = "member-name-in-use", Conflict {
        "another process has joined under the same stable name. It was told to stop, but has not left yet"
            => "join again. The name is free within one session timeout",
    }
    MEMBER_EVICTED = "member-evicted", Conflict {
        "`group evict` has stopped this member" => "ask the operator why, before you start it again",
    }
    MEMBER_REPLACED = "member-replaced", Conflict {
        "a later process has joined under the same stable name" => "give each worker a name of its own",
    }
    UNKNOWN_GROUP = "unknown-group", NotFound {
        "no group of this name has members or offsets" => "see `rivven-node group list`",
    }
    GROUP_NOT_EMPTY = "group-not-empty", Conflict {
        "a group with members can be neither reset nor deleted" => "stop them, and wait for one session",
    }
    NO_COORDINATOR = "no-coordinator", Unknown {
        "no coordinator has answered in time"
            => "check the quorum, and that every node calls `rivven_group::serve`",
    }
    GROUP_UNREADABLE = "group-unreadable", Conflict {
        "a key of the group was written by a later release or another program"
            => "upgrade the program, or delete the key",
    }
}
