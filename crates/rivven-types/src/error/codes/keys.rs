//! Codes of writes and reads.

codes! {
    OF_KEYS = "keys";

    NO_LEADER = "no-leader", Unavailable {
        "no leader answered in time"
            => "repeat after a pause. If it persists, `rivven-node status` shows which voters are missing",
    }
    OVERLOADED = "overloaded", Unavailable, Refused {
        "too many calls are in flight, or a large write has waited too long for its turn"
            => "back off and repeat",
        "this client has used up its share of the node's [memory \
         budget](operating/quotas.md#the-memory-budget)"
            => "back off and repeat",
    }
    NOT_READY = "not-ready", Unavailable {
        "the cluster is not founded yet, or this node is stopping"
            => "wait until `/readyz` passes, or ask another node",
        "the node waits for the condition in the message"
            => "wait until `/readyz` passes, or ask another node",
    }
    STOPPED = "stopped", Unavailable {
        "this node has stopped" => "ask another node",
    }
    DISK_FULL = "disk-full", Unavailable {
        "the disk of this node is full. The node stops leading, and takes no part in the Raft group. No \
         acknowledged write is lost. The node resumes as soon as it can write 8 MiB, or the size of \
         `log.journal` if that is more"
            => "free some space, and meanwhile ask another node",
        "the disk is full, so the node cannot start. Do not use another directory, because this one \
         contains the node's votes"
            => "free some space, and meanwhile ask another node",
    }
    COMMAND_TOO_LARGE = "command-too-large", TooLarge {
        "the command exceeds 4 MiB" => "split it",
    }
    OPERATIONS_OUT_OF_RANGE = "operations-out-of-range", Invalid {
        "a transaction has more operations or comparisons than \
         [`transaction-operations`](operating/limits.md#long-transactions) allows, by default 128. An \
         operator can raise that setting"
            => "split them",
        "the command has no operation, or more than 128 operations" => "give 1 to 128",
        "the command has more than one transaction" => "propose each by itself",
    }
    LEASE_NOT_FOUND = "lease-not-found", NotFound {
        "the lease does not exist" => "it has ended or was revoked: grant a new one",
        "the lease belongs to a single key, and [feature level 10](operating/feature-levels.md) is not \
         finalised"
            => "grant a lease, which keys can share",
    }
    LEASE_NOT_SHARED = "lease-not-shared", Conflict {
        "the lease is the time to live of another key" => "grant a lease, which keys can share",
    }
    LEASE_NOT_OWNED = "lease-not-owned", Denied {
        "the lease belongs to another client, and this one may use [certain \
         keys](operating/secure.md#clients-with-few-keys) only"
            => "create one of your own",
    }
    SESSION_QUOTA = "session-quota", Conflict {
        "this client has as many sessions as its [quota](operating/quotas.md) allows; others are not \
         affected"
            => "close some, wait until some expire, or ask an operator to raise `client-sessions`",
    }
    LEASE_QUOTA = "lease-quota", Conflict {
        "this client has as many leases as its [quota](operating/quotas.md) allows; others are not \
         affected"
            => "revoke some, or ask an operator to raise `client-leases`",
    }
    KEY_QUOTA = "key-quota", Conflict {
        "this client has as many keys as its [quota](operating/quotas.md) allows; others are not affected"
            => "delete some, or ask an operator to raise `client-keys`",
    }
    BYTE_QUOTA = "byte-quota", Conflict {
        "this client has as many bytes as its [quota](operating/quotas.md) allows; others are not \
         affected"
            => "delete keys, or ask an operator to raise `client-bytes`",
    }
    REQUEST_QUOTA = "request-quota", Throttled, Refused {
        "this client sends more requests than its [quota](operating/quotas.md) allows. The node has \
         delayed this request for that reason, and the request has timed out meanwhile"
            => "send fewer, or ask an operator to raise `client-requests-per-second`",
        "this client has as many writes waiting on the node as it [may have](operating/limits.md)"
            => "wait for some of them",
        "earlier requests of this client to the node are not done yet" => "send fewer",
    }
    WATCH_QUOTA = "watch-quota", Throttled {
        "this client has as many watches on this node as its [quota](operating/quotas.md) allows"
            => "end some, or ask an operator to raise `client-watches`",
    }
    TOO_MANY_KEYS = "too-many-keys", Conflict {
        "the state of the cluster is as large as [clients may make it](operating/quotas.md); deletes and \
         renewals still work"
            => "delete some, or ask an operator to raise `total-keys`",
    }
    STATE_FULL = "state-full", Conflict {
        "the state of the cluster is as large as [clients may make it](operating/quotas.md); deletes and \
         renewals still work"
            => "delete keys, or ask an operator to raise `total-bytes`",
    }
    MEMORY_FULL = "memory-full", Conflict {
        "the named voter has too little [memory](operating/quotas.md#memory) for a larger state; deletes \
         and renewals still work"
            => "delete keys, or give that node more memory",
    }
    TOO_MANY_LEASES = "too-many-leases", Conflict {
        "the cluster has 100,000 leases. A client gets this error from 90,000 leases on"
            => "this is a fixed limit: share leases between keys, or revoke some",
    }
    LEASE_FULL = "lease-full", Conflict {
        "the lease has 10,000 keys" => "grant another one",
    }
    TTL_OUT_OF_RANGE = "ttl-out-of-range", Invalid {
        "the lifetime is not in its range: 1 s to 30 days for a lease, 5 s to 7 days for a session"
            => "choose one that is",
    }
    TOO_MANY_WATCHES = "too-many-watches", Unavailable {
        "this node already serves [as many watches over HTTP as it \
         can](operating/admin-api.md#limits-of-connections). That is 64 to 4,096 watches, depending on \
         its limit of open files"
            => "ask another node, end a watch, or raise the limit of open files",
        "this node already serves 64 watches of its status over HTTP"
            => "ask another node, end a watch, or raise the limit of open files",
    }
    TOO_MANY_SESSIONS = "too-many-sessions", Conflict {
        "10,000 sessions are open. A client gets this error from 9,000 sessions on"
            => "close some, or wait until some end",
    }
    SESSION_NUMBER_REUSED = "session-number-reused", Conflict {
        "two commands of this session have the same sequence number" => "give each its own",
    }
    SESSION_LOST = "session-lost", Unknown {
        "the session has expired, or it has already used a sequence number that is 256 or more above that \
         of this write"
            => "read to see whether the write took effect, then open a new session",
    }
    FEATURE_NOT_FINALIZED = "feature-not-finalized", Conflict {
        "the command needs a feature level that is not finalised"
            => "upgrade every member, then finalise the level",
    }
    FEATURE_NOT_SUPPORTED = "feature-not-supported", Conflict {
        "a member does not support the level to be finalised, according to the leader's check"
            => "upgrade every member",
    }
    MEMBER_UNREACHABLE = "member-unreachable", Unavailable {
        "a member did not answer which feature levels it supports" => "start it, or remove it",
    }
    INVALID_FEATURE = "invalid-feature", Invalid {
        "the feature's name is empty or too long" => "choose another name",
        "the level is 0" => "finalise 1 or more",
    }
    TOO_MANY_FEATURES = "too-many-features", Invalid {
        "64 features are already finalised" => "use one of them",
    }
    COMPACTED = "compacted", Gone {
        "the history of keys no longer has the requested revision. A watch gets this error if its reader \
         was too slow. The message names the oldest revision that is left"
            => "read the current state, and continue from its revision",
    }
    FUTURE_REVISION = "future-revision", NotFound {
        "this node has not reached the revision" => "repeat, or read linearizably",
    }
    COMMAND_REFUSED = "command-refused", Invalid {
        "the state machine refused the command and gives its own code" => "correct the command",
    }
    KEY_TOO_LONG = "key-too-long", Invalid {
        "the key exceeds 4 KiB" => "shorten it",
    }
    VALUE_TOO_LARGE = "value-too-large", TooLarge {
        "the value exceeds 1 MiB" => "split it or store a reference",
    }
    EMPTY_KEY = "empty-key", Invalid {
        "the key is empty" => "give it a name",
    }
    COMMAND_NOT_ENCODABLE = "command-not-encodable", Invalid {
        "postcard can encode this command type, but cannot decode it again. The cause is a serde \
         attribute such as `tag`, `untagged`, `flatten` or `skip_serializing_if`"
            => "derive `Serialize` and `Deserialize` without attributes such as `tag`, `untagged`, \
                `flatten` and `skip_serializing_if`",
    }
    UNKNOWN_NAMESPACE = "unknown-namespace", Invalid {
        "this release does not know the command" => "run one release on all nodes",
    }
    UNKNOWN_OUTCOME = "unknown-outcome", Unknown {
        "the leader or the connection was lost during the call" => "read, then repeat",
    }
    QUERY_REFUSED = "query-refused", Invalid {
        "the state machine does not answer this query, or no queries of clients at all"
            => "correct the query, or read on a node",
    }
    NO_QUERIES = "no-queries", Invalid {
        "the state machine does not answer this query, or no queries of clients at all" => "read on a node",
    }
    KEY_NOT_FOUND = "key-not-found", NotFound {
        "the key does not exist, in a read or a conditional change"
            => "check its name with `rivven-node kv list`",
    }
    KEY_CHANGED = "key-changed", Conflict {
        "the key exists, or is not at the expected revision" => "read it, then repeat",
    }
    INVALID_LOCK_NAME = "invalid-lock-name", Usage {
        "the name of a lock, an election or a singleton is not 1 to 200 ASCII letters, digits and \
         characters of `.-_:/@+`"
            => "choose another name",
    }
    INVALID_LOCK_COUNT = "invalid-lock-count", Usage {
        "a counted lock allows no holder" => "allow 1 or more",
    }
    LOCK_HELD = "lock-held", Conflict {
        "the lock did not become free in time. The time limit is `--wait` for `rivven-node lock` and \
         `election`, and `wait_ms` over HTTP"
            => "try again later, or wait longer",
    }
    LOCK_NOT_HELD = "lock-not-held", Conflict {
        "the lease in a release over HTTP neither holds the lock nor waits for it"
            => "ignore this if the request repeats a release without an answer. Otherwise the lock was lost \
                earlier, or belongs to another lease",
    }
    LOCK_LOST = "lock-lost", Conflict {
        "another contender may now hold the lock, lead the election, or run the job of the singleton. \
         Either no renewal was confirmed within the time to live, or the key of the lock was deleted"
            => "stop the protected work, then acquire the lock again. In a singleton, return from the job",
    }
    WATCH_LOST = "watch-lost", Unavailable {
        "the node that serves the watch has no quorum, or applies no log entries"
            => "call the watch again to resume it, or continue on another node. `kv watch` does so by \
                itself",
        "a client has found no node with a quorum in time"
            => "call the watch again to resume it, or continue on another node. `kv watch` does so by \
                itself",
    }
    NO_NODE_ANSWERED = "no-node-answered", Unavailable, Undelivered {
        "none of the client's addresses answered"
            => "check the addresses, the certificate, and whether the nodes run",
    }
    ROLE_NOT_ALLOWED = "role-not-allowed", Denied, Refused {
        "the role of the caller's certificate or token does not permit the request"
            => "use one with the [role](operating/secure.md#roles) that the request needs",
    }
    BEHIND = "behind", Unavailable {
        "this node did not apply the log far enough in time" => "repeat, or ask another node",
    }
    NOT_A_VOTER = "not-a-voter", Invalid {
        "leadership can only be transferred to a voter" => "choose a voter",
    }
    NOT_SAFE_TO_STOP = "not-safe-to-stop", Unavailable {
        "`node drain --wait` has timed out, and stopping the node would still interrupt something. The \
         message says what. The node stays drained"
            => "follow the message, then repeat the command",
    }
    TRANSFER_TIMEOUT = "transfer-timeout", Unknown {
        "the target did not take over in time" => "check which node leads",
    }
}
