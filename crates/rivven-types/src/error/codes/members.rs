//! Codes of members.

codes! {
    OF_MEMBERS = "members";

    UNKNOWN_MEMBER = "unknown-member", NotFound {
        "no member has this id" => "run `rivven-node member list`",
    }
    ALREADY_MEMBER = "already-member", Conflict {
        "the node to add is already a member" => "nothing",
    }
    MEMBER_LEAVING = "member-leaving", Conflict {
        "the member is being removed" => "add it again after it has left",
    }
    MEMBER_LIVES = "member-lives", Conflict {
        "the member to replace is running with its known data directory" => "stop it first",
    }
    MEMBER_LEADS = "member-leads", Conflict {
        "the leader cannot be replaced" => "transfer leadership first",
    }
    MEMBER_NOT_BOUND = "member-not-bound", Conflict {
        "the group keeps its state in memory, so no disk can be replaced" => "start the node again",
    }
    NO_QUORUM = "no-quorum", Conflict {
        "too few voters are alive to commit a change" => "start more of them",
    }
    LOSES_QUORUM = "loses-quorum", Conflict {
        "without the node, too few voters would be alive for a majority. The change itself needs that \
         majority"
            => "start the other voters first, or add a node",
    }
    LOSES_TOLERANCE = "loses-tolerance", Conflict {
        "the group can tolerate a failure now, and could not without the node"
            => "add a node first, or force the change",
    }
    LAST_VOTER = "last-voter", Conflict {
        "the node is the only voter" => "add another node first",
    }
    SOLE_REPLICA = "sole-replica", Conflict {
        "the node has the only in-sync replica of some partitions"
            => "wait until other replicas are in sync, or drain the node first. If you force the change, \
                the data of these partitions is lost",
    }
    NO_SUCCESSOR = "no-successor", Conflict {
        "the node leads, and no other node can take over" => "start or add a node first",
    }
    TOO_MANY_MEMBERS = "too-many-members", Conflict {
        "the group has 128 members" => "remove one first",
    }
    MEMBER_TEXT_TOO_LONG = "member-text-too-long", Invalid {
        "a zone or a reason exceeds 256 bytes" => "shorten it",
        "a reason is empty" => "give a reason",
    }
    INSTANCE_DIFFERS = "instance-differs", Conflict {
        "a member has started with a new data directory, and so has lost its vote and its log. Counting \
         it as a voter could split the cluster"
            => "start it with its old directory. If that directory is lost, run `member replace`",
    }
    INSTANCE_FENCED = "instance-fenced", Conflict {
        "the data directory was replaced, or belongs to a removed member"
            => "start the node after `rivven-node reset --data-dir DIR`, which keeps its records",
    }
    RELEASE_TOO_OLD = "release-too-old", Conflict {
        "the cluster has finalised a feature level that the joining node does not support"
            => "run the release that the message names",
    }
    MEMBER_REMOVED = "member-removed", Conflict, Undelivered {
        "the node was removed"
            => "stop it. To bring it back, run `member add`, and start it with an empty data directory. \
                Keep the former directory",
    }
    NOT_LET_IN = "not-let-in", Denied {
        "the cluster admits only nodes that an operator has named, and this one is not named"
            => "name it with `rivven-node member add`",
    }
}
