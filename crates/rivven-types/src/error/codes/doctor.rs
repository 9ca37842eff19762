//! Codes of the checks of `rivven-node doctor`.

codes! {
    OF_DOCTOR = "doctor";

    MEASUREMENTS = "measurements", Failed {
        "a node sent none, because it does not answer" => "see `rivven-node status`",
    }
    DISK_SYNC = "disk-sync", Failed {
        "the median of 20 synced writes exceeds a quarter of the election timeout, or one exceeds all of \
         it"
            => "use a faster disk, or longer timeouts",
    }
    FILE_SYSTEM = "file-system", Failed {
        "few or no inodes are left. Otherwise it names the file system, and the [protections against a \
         full disk](operating/full-disk.md#file-systems) that do not work on it"
            => "remove other files from the volume",
    }
    BACKUP_DIRECTORY = "backup-directory", Failed {
        "the node cannot write, append, lock or rename in `backup.dir`"
            => "mount or repair the volume; save to a disk, and \
                [copy](operating/back-up.md#a-copy-off-the-site) from there to a bucket",
    }
    PEERS = "peers", Failed {
        "a node that is in no cluster yet gets no answer from an address in `raft.peers`"
            => "start the node there, or let UDP pass",
    }
    ROUND_TRIPS = "round-trips", Failed {
        "a call between two nodes is not answered within 500 ms plus three round trips"
            => "repair the network, or set `profile: wan`",
        "the median round trip between two nodes exceeds [what the election timeout \
         allows](operating/settings.md#slow-links)"
            => "repair the network, or set `profile: wan`",
    }
    GOSSIP = "gossip", Failed {
        "a node answers calls, but not on its gossip port" => "let UDP pass to `gossip.bind_port`",
    }
    PACKET_LOSS = "packet-loss", Failed {
        "more than 1 % of the packets between two nodes are lost"
            => "look for overload, and for small buffers",
    }
    CLOCK_OFFSETS = "clock-offsets", Failed {
        "a clock differs by more than a second" => "keep it correct with NTP",
    }
    UDP_BUFFERS = "udp-buffers", Failed {
        "information: the system grants smaller socket buffers than wanted"
            => "raise `net.core.rmem_max` and `net.core.wmem_max`",
    }
    CERTIFICATES = "certificates", Failed {
        "a certificate has expired, or expires within 14 days and nothing has renewed it"
            => "issue a new one",
    }
    AUTHORITY_KEY = "authority-key", Failed {
        "information: a node can open `tls.issuer.ca_key`, or a file `ca.key` in or directly above its \
         `tls_dir`"
            => "move the key away, and [renew from another \
                process](operating/certificates.md#renewal-by-another-process)",
    }
    NAME_RESOLUTION = "name-resolution", Failed {
        "a configured name does not resolve on a node" => "correct the name or the name server",
    }
    SETTINGS = "settings", Failed {
        "a setting that should be equal differs between nodes" => "configure the same value",
    }
    DIAGNOSIS_UNDER_WAY = "diagnosis-under-way", Unavailable {
        "another diagnosis measures the node" => "repeat the command in a few seconds",
    }
    REPORT_NOT_ENCODABLE = "report-not-encodable", Failed {
        "the node cannot encode its report" => "report it as a defect",
    }
}
