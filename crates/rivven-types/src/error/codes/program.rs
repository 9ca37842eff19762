//! Codes of the program `rivven-node`.

codes! {
    OF_PROGRAM = "program";

    BAD_LOG_FILTER = "bad-log-filter", Usage {
        "`RIVVEN_LOG` is not a valid log filter" => "use a filter such as `info,rivven_raft=debug`",
    }
    LOG_NOT_STARTED = "log-not-started", Failed {
        "the logger of the process cannot take a new filter" => "report this bug",
    }
    PATH_NOT_UTF8 = "path-not-utf8", Usage {
        "a path on the command line, or a setting in an environment variable, is not UTF-8"
            => "choose a path or a value that is UTF-8",
    }
    NO_HOLDER = "no-holder", Usage {
        "`cert issue` names no holder" => "add `--node`, `--client` or `--operator`",
    }
    ALREADY_SET_UP = "already-set-up", Conflict {
        "`init` or `join` found the files of another node on this host. Nothing was changed"
            => "start that node, or move its files away and keep them",
    }
    NOT_SET_UP = "not-set-up", Usage {
        "the command names no configuration file, and neither `init` nor `join` has written one on this host"
            => "run one of them as this user, or name a file with `--config`",
    }
    NOT_A_CLIENT = "not-a-client", Usage {
        "a command or a client program uses the certificate of a node"
            => "create one with `cert issue --operator NAME`, or `--client NAME` for a program",
    }
    BAD_IMPORT = "bad-import", Usage {
        "the input of `kv import` is unreadable or incomplete, exceeds a limit, or has keys below \
         `rivven/`. Nothing was written"
            => "correct the input as the message says",
    }
    BAD_PROGRESS_FILE = "bad-progress-file", Failed {
        "the file of `produce --progress` belongs to another import, is in use, or cannot be written"
            => "to continue the earlier import, repeat its command with its whole input. For a new \
                import, name a new file",
    }
    IMPORT_CONFLICT = "import-conflict", Conflict {
        "a key of `kv import` exists with another value, or was changed during the import"
            => "choose a rule with `--existing`, or repeat it",
    }
    NOT_CONFIRMED = "not-confirmed", Usage {
        "`kv delete --prefix`, or `group delete` with `--prefix` or `--all`, was not confirmed. Nothing \
         was deleted"
            => "repeat the command with `--confirm PREFIX`. For `--all`, pass `--confirm all`",
        "`topic delete` was not confirmed. Nothing was deleted" => "repeat the command with `--yes`",
    }
    BAD_OPERATION = "bad-operation", Usage {
        "an operation or condition of `kv txn` is invalid or ambiguous" => "write it as the message says",
    }
    COMMAND_NOT_RUN = "command-not-run", Usage {
        "the command after `--` does not exist or cannot be executed" => "check its name",
    }
    NO_CERTIFICATE = "no-certificate", Usage {
        "the command needs a certificate, and none is named. Only a [node with \
         `--dev`](operating/remote.md#a-node-on-this-machine) supplies one"
            => "add `--tls-dir`, or save both with `rivven-node context set`",
    }
    UNKNOWN_CONTEXT = "unknown-context", Usage {
        "no cluster of this name is saved" => "use a name from `rivven-node context list`",
    }
    CONTEXT_INCOMPLETE = "context-incomplete", Usage {
        "a new context lacks servers or a certificate" => "add `--server` and `--tls-dir`",
    }
    BAD_CONTEXTS = "bad-contexts", Usage {
        "the file with the saved clusters is unreadable or invalid"
            => "correct it; the message names the fault",
    }
    BAD_SERVER = "bad-server", Usage {
        "an address in `RIVVEN_SERVER` is invalid" => "write `host:port`, separated by commas",
    }
    RECORDS_NOT_ENABLED = "records-not-enabled", Usage {
        "the node has a store of records, and `records.enabled` is not set"
            => "to serve the records, pass `--records`. To start without them, set `records.enabled` to \
                `false`",
    }
    DEV_NOT_LOOPBACK = "dev-not-loopback", Usage {
        "`--dev` runs a single node on loopback, but the configuration has another address or peers"
            => "create certificates with `cert init`, and remove `--dev`",
    }
    DEV_HAS_PEERS = "dev-has-peers", Usage {
        "`--dev` runs a single node on loopback, but the configuration has another address or peers"
            => "create certificates with `cert init`, and remove `--dev`",
    }
    TOKEN_NOT_SENT = "token-not-sent", Failed {
        "the server has ignored the request to prove that it knows the token, as nodes of release 0.1 do"
            => "until the node is upgraded, use an operator certificate, or the `rivven-node` of its \
                release",
    }
    ADMIN_TOKEN_UNUSABLE = "admin-token-unusable", Usage {
        "the file with the admin token cannot be read or written, is open to other users, or holds no \
         token. That file is `admin.token`, or the one that `--admin-token` names"
            => "check its owner and mode. Or remove `admin.token`: a node creates a new one when it \
                starts",
    }
    SETUP_FAILED = "setup-failed", Failed {
        "the [setup of your program](embedding.md) has returned an error, or has panicked"
            => "correct the cause, then start it again",
    }
    NODE_FAILED = "node-failed", Failed {
        "the node has stopped for the reason in the message" => "correct the cause, then start it again",
    }
    WRONG_USAGE = "wrong-usage", Usage {
        "an argument is unknown, missing or invalid; only `-o json` prints this code"
            => "see `--help` of the command",
    }
    UNKNOWN_CODE = "unknown-code", Usage {
        "`explain` does not know the code" => "run `rivven-node explain` for the list",
    }
    OUTPUT_LOST = "output-lost", Failed {
        "standard output cannot be written; the command has taken effect" => "only query the result again",
    }
    INTERRUPTED = "interrupted", Failed {
        "the demo was interrupted. Its files and processes are removed" => "nothing",
        "the wait for a lock was interrupted, so the command that needed the lock did not run" => "nothing",
    }
    IO = "io", Failed {
        "the operating system, or a step of the demo, failed" => "remove the cause, and repeat the command",
    }
    FAILED = "failed", Failed {
        "the operating system, or a step of the demo, failed" => "remove the cause, and repeat the command",
    }
}
