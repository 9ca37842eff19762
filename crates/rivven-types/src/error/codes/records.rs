//! Codes of logs of partitions.

codes! {
    OF_RECORDS = "records";

    RECORDS_TOO_LARGE = "records-too-large", TooLarge {
        "the records of one append exceed 1 MiB" => "split them",
    }
    INVALID_APPEND = "invalid-append", Invalid {
        "the append has no record, or the producer id 0"
            => "send at least one record, with a producer id above 0",
    }
    OFFSET_OUT_OF_RANGE = "offset-out-of-range", Conflict {
        "retention has removed the offset, or it is beyond the end" => "use an offset that the error names",
    }
    TOPIC_RESTORING = "topic-restoring", Unavailable {
        "the restore of this topic is not finished"
            => "wait for `backup restore`; if it has ended, [repeat \
                it](operating/back-up-records.md#restore), or delete the topic",
    }
    TOPIC_NOT_RESTORING = "topic-not-restoring", Conflict {
        "saved records were sent to a topic that is open to clients" => "restore under another name",
    }
    RESTORE_CONFLICT = "restore-conflict", Conflict {
        "the partition has records that the saved ones do not continue" => "restore under another name",
    }
    RECORDS_CHANGED = "records-changed", Unavailable {
        "retention, a trim or an unclean election has removed records while they were being saved"
            => "repeat the backup",
    }
    ARCHIVE_UNUSABLE = "archive-unusable", Failed {
        "the directory of a backup of records cannot be read or written, is in use, or is another \
         cluster's"
            => "check the path and its permissions, wait for the backup that uses it, or name another \
                directory",
    }
    BACKUP_VOLUME_ABSENT = "backup-volume-absent", Failed {
        "earlier backups went to a volume that is not mounted"
            => "mount it. If it is gone for good, delete the key that the message names",
    }
    BACKUP_NOT_FOUND = "backup-not-found", NotFound {
        "the path has no finished backup of records, or lacks the named backup or topic"
            => "see `backup list`",
    }
    LOG_TRUNCATED = "log-truncated", Conflict {
        "an unclean election, a recovery or a restore has removed records that this reader has read"
            => "[resume](streams.md#readers-and-lost-records) at the position that the error names",
    }
    OUT_OF_SEQUENCE = "out-of-sequence", Conflict {
        "the number of a batch does not follow that of its producer's last batch"
            => "send the batch with the expected number",
        "the partition has forgotten the producer" => "take a new producer id",
    }
    REPLICA_DISK_FULL = "replica-disk-full", Unavailable {
        "the store of a replica is full, and too few other replicas are left to go on without it. Nothing \
         was stored. A store is full when it reaches `records.max_size_mib`, or when only the reserve of \
         its disk is free"
            => "[make room](operating/full-disk.md), as `status` says",
    }
    REPLICA_UNREADABLE = "replica-unreadable", Unavailable {
        "no running replica has the record at this offset"
            => "read from behind the offsets that the message names, or [bring them \
                back](operating/records.md#damage)",
    }
    TOPIC_NOT_GRANTED = "topic-not-granted", Denied {
        "the certificate lacks the key prefix `rivven/topics/NAME/`. To delete records, it needs the \
         prefix `rivven/deleted-records/NAME/`"
            => "issue a certificate with `--read` or `--write` for that prefix",
    }
    RECORDS_NOT_STORED = "records-not-stored", Conflict {
        "the leader of the partition runs without a store of records"
            => "set `records.enabled` on all nodes, or start them with a `Log`",
    }
    APPEND_QUOTA = "append-quota", Throttled, Refused {
        "this client appends faster than its [quota](operating/quotas.md) allows; nothing was stored"
            => "append less, or raise `client-appends-per-second`",
    }
    BAD_RECORD = "bad-record", Usage {
        "a line of `produce`, or a record in a request, is invalid"
            => "correct the one that the message names",
    }
}
