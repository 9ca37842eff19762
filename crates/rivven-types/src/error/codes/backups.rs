//! Codes of backup, restore and recovery.

codes! {
    OF_BACKUPS = "backups";

    BACKUP_TIMEOUT = "backup-timeout", Unavailable {
        "the snapshot was not finished in time; the node continues to write it" => "try again later",
    }
    BACKUP_UNREADABLE = "backup-unreadable", Failed {
        "the backup cannot be read" => "check path, permissions and disk",
    }
    BACKUP_COMPRESSED = "backup-compressed", Invalid {
        "the backup is compressed with gzip, zstd, xz or bzip2" => "decompress it, or pipe it in",
    }
    BACKUP_DAMAGED = "backup-damaged", Failed {
        "the backup is damaged or incomplete, or was altered during the transfer"
            => "use another copy, or an older backup",
    }
    BACKUP_NOT_AUTHENTIC = "backup-not-authentic", Failed {
        "the signature of the backup does not match its content" => "use another copy",
        "the signer of the backup is not a node of the backup's cluster"
            => "pass `--ca` with the `ca.pem` that the cluster had when it made the backup, or use \
                another copy",
    }
    BACKUP_AUTHORITY_UNUSABLE = "backup-authority-unusable", Usage {
        "the `ca.pem` named with `--ca` cannot be read, or a restore into a new cluster names none"
            => "name the `ca.pem` of the cluster that made the backup. That file lies beside `ca.key`, \
                and in the TLS directory of every node and operator",
    }
    BACKUP_NOT_SIGNED = "backup-not-signed", Failed {
        "the backup has no signature"
            => "use a signed copy, or restore it with `--any-signer` if you trust everybody who could write \
                to it",
    }
    BACKUP_NOT_UNDERSTOOD = "backup-not-understood", Failed {
        "the backup is intact, but this release or application cannot decode its state"
            => "use the release that created it, or a later one",
    }
    TOO_MANY_BACKUPS = "too-many-backups", Unavailable {
        "the node already serves two backups" => "wait, or ask another node",
    }
    FILE_EXISTS = "file-exists", Usage {
        "the output file exists" => "choose another name, or use `--force` if the command has it",
    }
    FILE_NOT_WRITTEN = "file-not-written", Failed {
        "the output file cannot be written" => "check permissions and free space",
    }
    RESTORE_SAME_CLUSTER = "restore-same-cluster", Conflict {
        "a program has asked for a new cluster, with the certificates of the backup's cluster"
            => "restore in place, as `backup restore` does, or create new certificates",
    }
    RESTORE_OTHER_CLUSTER = "restore-other-cluster", Usage {
        "a restore in place was asked for, with the certificates of another cluster"
            => "use the certificates of the backup's cluster, or restore into a new cluster",
    }
    BACKUP_INCOMPLETE = "backup-incomplete", Failed {
        "`backup save` could not save a state or a service, or no node that holds a partition has \
         answered"
            => "follow `rivven-node status`; all other data is saved",
        "the newest backup lacks a state or a service, or has no data at all, and an earlier one has it"
            => "choose one of them with `--keys`",
        "`backup verify` has found records, but no backup of keys"
            => "use another copy of the directory, or save again",
    }
    NOTHING_TO_RESTORE = "nothing-to-restore", NotFound {
        "the backup has none of the wanted keys, topics or records, or all its topics exist"
            => "choose another backup, time or name",
    }
    RESTORE_TLS_INSIDE = "restore-tls-inside", Usage {
        "the certificates are inside the data directory to be created"
            => "name another directory with `--tls-dir`, and copy them afterwards",
    }
    RECOVER_NO_STATE = "recover-no-state", Failed {
        "the node lacks the data for a recovery. Either none of its snapshots reaches the beginning of \
         its log, or its log is damaged and no part of it is readable"
            => "recover another surviving node, or restore a backup",
    }
    RECOVER_NO_MEMBER = "recover-no-member", Conflict {
        "according to its own log, the node never joined or was removed" => "recover a node that is a member",
    }
    RESTORE_UNFINISHED = "restore-unfinished", Conflict {
        "a restore into the data directory is running" => "wait until it has ended",
        "a node that runs on the data directory has not taken the restore over" => "restart the node",
        "a restore into the data directory was interrupted"
            => "repeat `backup restore`. To start with an empty directory instead, delete the \
                `.partial` files in it. Also delete the `.partial` files beside the directory whose names \
                begin with its name",
    }
    RECOVER_NOT_NEEDED = "recover-not-needed", Conflict {
        "the node is already the only voter" => "start it",
    }
    OTHER_FOUNDING = "other-founding", Unavailable {
        "the nodes belong to another cluster than the one that this client has used before, or that the \
         request names. Nothing was written"
            => "check the nodes with `rivven-node status`. To use the new cluster, restart the program",
        "the nodes have met a separately founded cluster, and [have stopped serving in its \
         favour](operating/founding.md#if-two-clusters-meet). Nothing was written"
            => "see `rivven-node status`",
    }
    SUPERSEDED = "superseded", Unavailable, Undelivered {
        "the node runs on an [old copy](operating/founding.md#old-copies-of-a-data-directory) of its data \
         directory. Nothing was written"
            => "use another node",
        "the peer has seen a later start of this node, which therefore runs on an [old \
         copy](operating/founding.md#old-copies-of-a-data-directory) of its data directory"
            => "stop this node, and replace it",
    }
    CLUSTER_RECOVERED = "cluster-recovered", Unavailable {
        "the cluster was recovered from another node, so the data of this node is no longer part of it. \
         This node [serves no programs](operating/lost-quorum.md#if-old-nodes-return). Nothing was \
         written"
            => "use the recovered nodes. Stop this node, [reset \
                it](operating/data-directory.md#reset-a-node), and start it",
    }
}
