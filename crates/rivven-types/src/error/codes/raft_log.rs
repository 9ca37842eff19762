//! Codes of the Raft log and snapshots.

codes! {
    OF_RAFT_LOG = "raft-log";

    LOG_NOT_OPENED = "log-not-opened", Failed {
        "the log cannot be opened or created" => "check path, permissions and disk",
    }
    LOG_LOCKED = "log-locked", Conflict {
        "another process has the log open" => "stop it",
    }
    LOG_FOREIGN = "log-foreign", Failed {
        "the log belongs to another node, cluster or data directory" => "restore this node's own log",
    }
    LOG_MISSING = "log-missing", Failed {
        "this data directory had a log, which is gone"
            => "if the cluster has other voters, start the node: it gets its log from the leader again. \
                [A damaged log](operating/data-directory.md#a-damaged-log) describes this and the other \
                cases",
    }
    LOG_NEWER_FORMAT = "log-newer-format", Failed {
        "a later release wrote the log" => "run that release",
    }
    LOG_OTHER_FORMAT = "log-other-format", Failed {
        "another version of redb wrote the file, or its first page is damaged"
            => "run the release that wrote it; if there was no other, rebuild the node from its peers",
    }
    LOG_OVERTAKEN = "log-overtaken", Unavailable {
        "entries were purged or truncated during a read; the log is intact"
            => "read again from the first entry",
    }
    LOG_DAMAGED = "log-damaged", Failed {
        "a checksum does not match, the disk cannot read a part of the log, or an entry is missing"
            => "if the cluster has other voters, start the node: it gets its log from the leader again. \
                [A damaged log](operating/data-directory.md#a-damaged-log) describes this and the other \
                cases",
    }
    LOG_OUT_OF_ORDER = "log-out-of-order", Failed {
        "an append would leave a gap or overwrite entries; nothing was written" => "report this bug",
    }
    ENTRY_TOO_LARGE = "entry-too-large", TooLarge {
        "the encoded entry exceeds 8 MiB; nothing was written" => "split the command",
    }
    ENTRY_NOT_ENCODABLE = "entry-not-encodable", Failed {
        "the entry cannot be encoded; nothing was written" => "report this bug",
    }
    SNAPSHOT_NOT_WRITTEN = "snapshot-not-written", Unavailable {
        "the disk has no space for a snapshot, so the log is not purged and grows"
            => "free some space; the node retries at least once a minute",
    }
    LOG_IO = "log-io", Failed {
        "the disk failed" => "check the disk, then restart the node",
    }
    LOG_CLOSED = "log-closed", Failed {
        "the log was closed earlier" => "restart the node",
    }
    SNAPSHOT_IO = "snapshot-io", Unavailable {
        "a snapshot cannot be read or written" => "check the disk and its free space",
    }
    SNAPSHOT_DAMAGED = "snapshot-damaged", Failed {
        "the checksum of a snapshot does not match"
            => "nothing; the node uses an older snapshot, or one from a peer",
    }
    SNAPSHOT_NEWER_FORMAT = "snapshot-newer-format", Failed {
        "a later release wrote the snapshot" => "run that release",
    }
    SNAPSHOT_NOT_UNDERSTOOD = "snapshot-not-understood", Failed {
        "the snapshots are intact, but this program cannot decode them, and no peer sent one that it can; \
         the files are unchanged"
            => "run the release that wrote them",
    }
    SNAPSHOT_MISSING = "snapshot-missing", Failed {
        "the node needs a snapshot that reaches the beginning of its log. All its own are damaged, and no \
         peer sent one within a minute. The vote and the log are intact"
            => "start the node again while other nodes of the cluster run, or restore a backup",
    }
    SNAPSHOT_TOO_OLD = "snapshot-too-old", Unavailable {
        "the snapshot of a peer ends before this node's log begins; it was discarded"
            => "nothing; the node asks other peers, and this one again later",
    }
    SNAPSHOT_BUSY = "snapshot-busy", Unavailable {
        "another snapshot is being received" => "nothing; the node retries",
    }
    SNAPSHOT_FOREIGN = "snapshot-foreign", Failed {
        "the snapshot belongs to another cluster" => "restore this node's own directory",
    }
    SNAPSHOT_NOT_ENCODABLE = "snapshot-not-encodable", Failed {
        "the state cannot be encoded; nothing was written" => "report this bug",
    }
    CORE_NOT_STARTED = "core-not-started", Failed {
        "the consensus core rejects the data on disk" => "keep the directory for diagnosis, rebuild the node",
    }
    TRUNCATED = "truncated", Failed {
        "a record of the log cannot be decoded. The code appears as the reason within `log-damaged`"
            => "treat it as [a damaged log](operating/data-directory.md#a-damaged-log)",
    }
    TRAILING_BYTES = "trailing-bytes", Failed {
        "a record of the log cannot be decoded. The code appears as the reason within `log-damaged`"
            => "treat it as [a damaged log](operating/data-directory.md#a-damaged-log)",
    }
    INVALID_VALUE = "invalid-value", Failed {
        "a record of the log cannot be decoded. The code appears as the reason within `log-damaged`"
            => "treat it as [a damaged log](operating/data-directory.md#a-damaged-log)",
    }
    UNKNOWN_KIND = "unknown-kind", Failed {
        "a record of the log has a kind that this release does not know. The code appears as the reason \
         within `log-newer-format`"
            => "run the release that wrote the log",
    }
}
