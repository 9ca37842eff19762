//! Codes of the data directory.

codes! {
    OF_DATA_DIRECTORY = "data-directory";

    DATA_DIR_LOCKED = "data-dir-locked", Conflict {
        "another process uses the directory" => "stop it, or give each node its own directory",
    }
    DATA_DIR_NOT_WRITABLE = "data-dir-not-writable", Failed {
        "the directory is not writable" => "make it writable, or choose another",
    }
    DATA_DIR_NOT_READABLE = "data-dir-not-readable", Failed {
        "a file in the directory cannot be read" => "make it readable",
    }
    DATA_DIR_FOREIGN_CLUSTER = "data-dir-foreign-cluster", Failed {
        "the directory belongs to another cluster" => "use that cluster's certificates, or another directory",
    }
    DATA_DIR_FOREIGN_NODE = "data-dir-foreign-node", Failed {
        "the directory belongs to another node" => "correct `node_id`, or use another directory",
    }
    DATA_DIR_EMPTY = "data-dir-empty", Failed {
        "the directory to recover or reset has never been used by a node"
            => "name the data directory of a node",
    }
    DATA_DIR_NOT_EMPTY = "data-dir-not-empty", Conflict {
        "a new node needs an empty or missing directory"
            => "choose another. Or stop the node that uses it, and move its content away",
    }
    DATA_DIR_IDENTITY_MISSING = "data-dir-identity-missing", Failed {
        "`identity.json` and its copy are missing, but a log or a founding exists"
            => "restore it; without it, their owner is unknown",
    }
    DATA_DIR_IDENTITY_DAMAGED = "data-dir-identity-damaged", Failed {
        "`identity.json` is damaged, and its copy too" => "restore it",
    }
    DATA_DIR_NEWER_FORMAT = "data-dir-newer-format", Failed {
        "a later release wrote the directory" => "run that release",
    }
    DATA_FILE_UNUSABLE = "data-file-unusable", Failed {
        "`founding.json` cannot be read or written" => "restore it, or correct its permissions",
    }
    FOREIGN_FOUNDING = "foreign-founding", Failed {
        "`founding.json` belongs to another node or cluster" => "restore this node's own directory",
    }
    FOREIGN_STORE = "foreign-store", Failed {
        "the [storage](partitions.md#a-missing-or-foreign-storage) of the data plane belongs to another \
         node"
            => "start the node with its own storage, or with an empty directory",
    }
}
