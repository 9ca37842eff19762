//! Codes of states of the program.

codes! {
    OF_STATES = "states";

    SERVICE_INVALID = "service-invalid", Usage {
        "a [service](services.md) has an invalid name, was added twice, or was added to a stopped node"
            => "correct the program",
        "the node already has as many services as it may have" => "add fewer services",
    }
    STATE_INVALID = "state-invalid", Usage {
        "a state has an invalid name, version, migration or effect, or was added twice"
            => "correct the program",
        "a type of the state [would be decoded as another value than was \
         encoded](states.md#test-your-state)"
            => "correct the type",
        "the node already has as many states as it may have" => "add fewer states",
    }
    STATE_UNKNOWN = "state-unknown", NotFound {
        "the cluster has no state of this name" => "`rivven-node status` lists its states",
        "the program of this node does not run the state"
            => "add it with `Cluster::builder(config).state(..)`",
        "the node runs no states" => "ask a node that runs it",
    }
    STATE_NOT_GRANTED = "state-not-granted", Denied {
        "the client's certificate lacks the right to the keys `rivven/states/NAME/`" => "use one that has it",
    }
    STATE_ENCODING = "state-encoding", Invalid {
        "a command, an answer or a reply does not fit its type"
            => "use the types of the nodes, without `flatten`, `untagged`, `skip_serializing_if` or \
                `serde_json::Value`. A new variant of an answer or a reply is only for new commands and \
                queries",
        "the handle has other types than the nodes" => "check the name of the state, and use their types",
        "JSON does not fit its type" => "write a variant as \"Name\" or {\"Name\": FIELDS}",
    }
    STATE_MESSAGE_TOO_LARGE = "state-message-too-large", TooLarge {
        "a command, a query or a reply exceeds its [limit](states.md#limits)" => "split it",
    }
    STATE_UNAVAILABLE = "state-unavailable", Unavailable {
        "no replica has served the request in time; the message says why"
            => "repeat a query; check the outcome of a command",
    }
    STATE_STOPPED = "state-stopped", Unavailable {
        "all replicas have stopped. A command that was committed by then has an unknown outcome"
            => "[deploy a fix, or skip the command](operating/states.md#a-command-fails-everywhere)",
        "a backup would lack commands, because the replica has stopped"
            => "follow `rivven-node status`, or save what there is with `--stale`",
    }
    STATE_UPGRADE_PENDING = "state-upgrade-pending", Conflict {
        "the command has a version that some members cannot read yet, so it was not done. It succeeds \
         once their programs are upgraded"
            => "`rivven-node status` shows their versions",
        "the command needs feature level 8; not done" => "finalise that level",
    }
    STATE_SIZE_QUOTA = "state-size-quota", Conflict {
        "the state has reached [`state-size`](operating/quotas.md); not done"
            => "send commands that delete, or run `rivven-node settings set state-size SIZE`",
    }
    STATE_SERVES_NO_JSON = "state-serves-no-json", Conflict {
        "the program has not opened the state to [JSON](state-applications.md#json); not done"
            => "set `SERVES_JSON` in its program",
    }
    STATE_DAMAGED = "state-damaged", Failed {
        "`rivven-node check` has found damaged or missing files of a state"
            => "start the node, which then copies the state from another node. If no other node has the \
                state, see [lost files](operating/states.md#lost-files)",
    }
    COMMAND_KEY_REUSED = "command-key-reused", Conflict {
        "the caller has used the key for another command within 5 minutes; not done"
            => "give each command its own key",
    }
    TOO_MANY_COMMAND_KEYS = "too-many-command-keys", Throttled {
        "the caller has [its share](state-applications.md#limits) of the keys of a state; not done"
            => "send fewer commands with a key",
    }
    STATE_DISK_FULL = "state-disk-full", Unavailable {
        "the disk of the asked node has only the [reserve](operating/full-disk.md#who-gets-the-space) of \
         the cluster's log left; not done"
            => "enlarge the volume, or remove records or other files",
    }
    QUERY_FAILED = "query-failed", Failed {
        "the program's `query` has failed or panicked" => "correct the query, or the program's `query`",
        "the node does not know the query" => "check the name of the state, and use their types",
        "the reply has no form in JSON" => "the keys of a map must be texts or numbers",
    }
    COMMAND_SKIPPED = "command-skipped", Conflict {
        "an operator has skipped the command; not done" => "send the command again if it is still wanted",
    }
    ANSWER_LOST = "answer-lost", Unknown {
        "the command was applied, but its answer is too old, too large or cannot be encoded"
            => "query the state",
    }
    COMMAND_NOT_FAILED = "command-not-failed", Conflict {
        "the command to skip has not failed on any replica"
            => "take the index of the failed command from `status`",
        "a node has already applied the command to skip"
            => "wait until the failed replicas have copied that node's state, or deploy its program on \
                the other nodes",
        "a member does not answer, and may have acknowledged the command to skip"
            => "start that member, or remove it",
    }
    COMMAND_ACKNOWLEDGED = "command-acknowledged", Conflict {
        "a node may have acknowledged the command to skip"
            => "deploy a program that applies it, or [give it \
                up](operating/states.md#a-command-fails-everywhere) with `--lose-acknowledged`",
    }
    STATE_IN_USE = "state-in-use", Conflict {
        "the state cannot be deleted, because a node still runs it. A node that does not answer counts as \
         running it"
            => "first run a program without it on every node",
    }
    STATE_AT_RISK = "state-at-risk", Conflict {
        "the node to remove runs a state that another member lacks"
            => "deploy it on all nodes, or force the removal",
    }
    STATES_NOT_BACKED_UP = "states-not-backed-up", Unavailable {
        "the node cannot back up a state, because it lacks the state or some of its acknowledged commands"
            => "ask another node, or follow `status`",
        "the node's disk has no room for a copy of a state" => "make room, or ask another node",
    }
}
