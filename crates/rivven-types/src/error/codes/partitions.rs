//! Codes of topics and partitions.

codes! {
    OF_PARTITIONS = "partitions";

    TOPIC_EXISTS = "topic-exists", Conflict {
        "a topic with this name exists" => "choose another name",
    }
    UNKNOWN_TOPIC = "unknown-topic", NotFound, Undelivered {
        "the topic does not exist" => "create it, or check the name",
    }
    NO_REPLICA_TO_ELECT = "no-replica-to-elect", Conflict {
        "`topic elect` found no running replica that was in sync and says where its data ends, or no \
         replica on the node that you named"
            => "start a node whose replica was in sync. Or elect another replica with `--accept-loss` or \
                `--node`, which loses the records that it lacks",
        "`topic elect --all` found only empty replicas"
            => "restart the nodes with their storage. If the data is gone for good, add `--accept-loss`",
    }
    STORE_DAMAGED = "store-damaged", Failed {
        "`store check` found damaged records"
            => "start the node, which [mends them](operating/records.md#damage)",
    }
    STORE_UNUSABLE = "store-unusable", Failed {
        "the path in `records.dir`, or the path given to the command `store`, does not exist. Or it has \
         other data than expected, or the data of another cluster"
            => "correct the path",
        "another process uses the store" => "stop that node",
        "the directory or file given to `store replay` lacks records to replay"
            => "name a directory or file that has the records",
    }
    UNKNOWN_PARTITION = "unknown-partition", NotFound, Undelivered {
        "the topic has fewer partitions" => "check the number",
    }
    TOO_MANY_WATCHED_TOPICS = "too-many-watched-topics", Conflict {
        "a `Client` holds watches of 10,000 topics" => "drop some watches, or use another client",
    }
    LEADERLESS = "leaderless", Unavailable, Undelivered {
        "no in-sync replica of the partition is alive" => "start one of its nodes",
    }
    INVALID_TOPIC_NAME = "invalid-topic-name", Invalid {
        "the name is not 1 to 249 letters, digits, dots, hyphens or underscores" => "choose another name",
    }
    INVALID_PARTITION_COUNT = "invalid-partition-count", Invalid {
        "the number of partitions is 0 or above the limit" => "choose another number",
    }
    INVALID_REPLICATION_FACTOR = "invalid-replication-factor", Invalid {
        "the replication factor is 0 or above the limit" => "choose another number",
    }
    FIXED_SHARD_SET = "fixed-shard-set", Invalid {
        "the count or the replicas of a [set of shards](shards.md) would change"
            => "create a set with another name",
    }
    NOT_ENOUGH_NODES = "not-enough-nodes", Conflict {
        "fewer nodes are alive than replicas requested" => "start nodes, or request fewer replicas",
        "the plan of a restore has found that the running nodes cannot hold the replicas"
            => "start or add nodes, or restore fewer topics or replicas",
        "the ring has fewer nodes than replicas requested" => "add nodes",
    }
    TOO_MANY_TOPICS = "too-many-topics", Invalid {
        "the cluster is at this limit" => "delete some first",
    }
    TOO_MANY_PARTITIONS = "too-many-partitions", Invalid {
        "the cluster is at this limit" => "delete some first",
    }
    TOO_MANY_NODES = "too-many-nodes", Invalid {
        "the cluster is at this limit" => "delete some first",
        "the ring is at this limit" => "use fewer nodes or virtual nodes",
    }
    WRONG_REPLICA_COUNT = "wrong-replica-count", Invalid {
        "the assignment does not match the registered nodes" => "place the topic again",
    }
    DUPLICATE_REPLICA = "duplicate-replica", Invalid {
        "the assignment does not match the registered nodes" => "place the topic again",
    }
    UNKNOWN_NODE = "unknown-node", NotFound {
        "the assignment does not match the registered nodes" => "place the topic again",
        "the ring does not contain the node" => "check the name",
    }
    NODE_LEADS = "node-leads", Invalid {
        "the node still leads partitions" => "drain it first",
    }
    INVALID_WEIGHT = "invalid-weight", Invalid {
        "the node's weight is not 0 to 10,000 percent" => "choose a value in the valid range",
        "the number is outside the documented range" => "choose a value in the valid range",
    }
    INVALID_ENDPOINTS = "invalid-endpoints", Invalid {
        "the node has more than 16 application endpoints, or one with an invalid name"
            => "correct its configuration",
    }
    BOOT_EPOCH_TOO_LARGE = "boot-epoch-too-large", Failed {
        "the node's boot epoch does not fit 32 bits, so its data directory is damaged"
            => "[reset the node](operating/data-directory.md#reset-a-node)",
    }
    TOO_MANY_INSTANCES = "too-many-instances", Invalid {
        "the node id has been used with 1,024 data directories" => "use another id",
    }
    STALE_START = "stale-start", Invalid {
        "the command refers to an earlier start of a node" => "nothing; the controller decides again",
    }
    UNKNOWN_SETTING = "unknown-setting", Usage {
        "the setting does not exist at this level" => "check the name; names of your own start with `x-`",
    }
    INVALID_SETTING = "invalid-setting", Invalid {
        "the value is not valid for the setting; the message lists the valid values"
            => "choose one of these values; `rivven-node settings list` and GET /v1/settings explain them",
    }
    SETTING_TOO_LONG = "setting-too-long", Invalid {
        "a key or value of your own is too long, or there are too many" => "shorten or remove some",
    }
    PARTITION_COUNT_CHANGED = "partition-count-changed", Invalid {
        "partitions were added in the meantime" => "read the topic again, then retry",
    }
    PARTITIONS_ONLY_GROW = "partitions-only-grow", Invalid {
        "the number of partitions cannot be reduced" => "create another topic",
    }
    INVALID_MOVE = "invalid-move", Conflict {
        "the source node has no replica of the partition, or that replica is already moving"
            => "name a node that has a replica which is not moving",
        "the target node already has a replica of the partition, or takes no replicas. Or its zone \
         already has its share of the partition's replicas"
            => "choose another target node",
    }
    NO_ROOM = "no-room", Conflict {
        "the move would fill the node beyond 85 % of its capacity" => "choose another node, or make room",
        "the plan of a restore has found that the running nodes cannot hold the replicas"
            => "start or add nodes, or restore fewer topics or replicas",
    }
    STALE_PLAN = "stale-plan", Conflict {
        "nodes or replicas changed after the plan was computed" => "plan again",
    }
    REBALANCE_UNDER_WAY = "rebalance-under-way", Conflict {
        "another rebalance is running" => "wait for its end, or cancel it",
    }
    UNKNOWN_REBALANCE = "unknown-rebalance", NotFound {
        "the rebalance has ended, or its status does not permit the action" => "read its status again",
    }
    REBALANCE_STATUS = "rebalance-status", Conflict {
        "the rebalance has ended, or its status does not permit the action" => "read its status again",
    }
    REASON_TOO_LONG = "reason-too-long", Invalid {
        "the reason exceeds 256 bytes" => "shorten it",
    }
    TOPIC_NUMBERS_USED_UP = "topic-numbers-used-up", Invalid {
        "2^50 topics were created" => "create a new cluster",
    }
    ASSIGNMENTS_COMPACTED = "assignments-compacted", Gone {
        "the changes since this version are no longer stored"
            => "read the whole partition map and continue from its version",
    }
    INSTANCE_MISMATCH = "instance-mismatch", Invalid {
        "the node came back with another data directory" => "restore its directory, or replace the member",
    }
    STALE_BOOT_EPOCH = "stale-boot-epoch", Invalid {
        "the command comes from an earlier start of the node" => "nothing; the later start is registered",
    }
    INVALID_ZONE = "invalid-zone", Invalid {
        "the zone name is empty or too long" => "choose a name of 1 to 255 bytes",
    }
    NOT_ENOUGH_ZONES = "not-enough-zones", Invalid {
        "`zones` is `hard`, and there are fewer zones than replicas"
            => "add zones, or request fewer replicas",
        "the ring has fewer zones than replicas requested in distinct zones"
            => "add zones, or request fewer replicas",
    }
    INVALID_BATCH_SIZE = "invalid-batch-size", Invalid {
        "the controller's change does not fit the current map" => "nothing; the controller decides again",
    }
    UNORDERED_BATCH = "unordered-batch", Invalid {
        "the controller's change does not fit the current map" => "nothing; the controller decides again",
    }
    STALE_EPOCH = "stale-epoch", Invalid {
        "the controller's change does not fit the current map" => "nothing; the controller decides again",
    }
    ILLEGAL_CHANGE = "illegal-change", Invalid {
        "the controller's change does not fit the current map" => "nothing; the controller decides again",
    }
    NOT_OPEN = "not-open", Unavailable, Refused {
        "the application asked for proof of leadership before it opened the partition"
            => "open the partition, then call `Lead::ready`",
    }
    LEADERSHIP_UNCONFIRMED = "leadership-unconfirmed", Unavailable, Refused {
        "no quorum has confirmed the leadership within its lease"
            => "acknowledge nothing until it is confirmed again",
    }
    NOT_REPLICATED = "not-replicated", Unavailable {
        "an in-sync replica lacks the write that the application wants to acknowledge"
            => "wait for the replica, or report the in-sync replicas without it",
    }
    TOO_FEW_IN_SYNC = "too-few-in-sync", Unavailable {
        "fewer replicas are in sync than `min-in-sync-replicas` requires"
            => "wait until more replicas have caught up, or lower the setting",
    }
    LEADERSHIP_SUPERSEDED = "leadership-superseded", Conflict, Refused {
        "another node leads, or the topic was deleted" => "stop, and carry out the next duty",
    }
    STORAGE_FAILED = "storage-failed", Failed {
        "a handler of the application could not use a file"
            => "check the path, the permissions and the free space on the node that served the call",
    }
    LEADERSHIP_RELEASED = "leadership-released", Conflict, Refused {
        "this process has released the partition" => "stop serving the partition",
    }
    NODE_STOPPED = "node-stopped", Unavailable, Refused {
        "this node has stopped" => "ask another node, or start this one again",
    }
    REPLICA_FAILED = "replica-failed", Unavailable, Refused {
        "the replica has [failed](partitions.md#a-replica-that-cannot-serve)"
            => "send the request to the next leader. If a leader gets this error for its report of \
                in-sync replicas, it must report them without the failed replica",
    }
    NOT_A_REPLICA = "not-a-replica", Invalid {
        "a node without a replica of the partition was reported as in sync" => "report only replicas",
    }
    REPORT_NOT_DONE = "report-not-done", Unavailable {
        "no quorum accepted the report of in-sync replicas" => "report again",
    }
    DAMAGED_STATE = "damaged-state", Failed {
        "a snapshot of the partition map is inconsistent" => "rebuild the node from its peers",
    }
}
