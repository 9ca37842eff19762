//! Codes of ports and processes.

codes! {
    OF_PROCESSES = "processes";

    PORT_IN_USE = "port-in-use", Conflict {
        "another process uses the port" => "stop it, or configure another port",
    }
    BIND_FAILED = "bind-failed", Failed {
        "the address cannot be bound" => "use an address of this machine, or 0.0.0.0",
    }
    GOSSIP_BIND = "gossip-bind", Failed {
        "the gossip address cannot be bound" => "use an address of this machine, or 0.0.0.0",
    }
    GOSSIP_NO_KEY = "gossip-no-key", Usage {
        "an encrypted gossip member was built without a key" => "pass the cluster's `gossip.key`",
    }
    GOSSIP_NO_IDENTITY = "gossip-no-identity", Usage {
        "a gossip key was given without an identity" => "pass the identity too",
    }
    ADMIN_NOT_LOOPBACK = "admin-not-loopback", Usage {
        "a program would serve the admin API in plain HTTP to other machines"
            => "serve it with `serve_tls`, or bind 127.0.0.1",
    }
    NO_RUNTIME = "no-runtime", Usage {
        "the node was started outside a tokio runtime" => "start it inside one",
    }
    NO_THREADS = "no-threads", Failed {
        "the operating system creates no threads for the transport" => "raise this user's process limit",
    }
    DUPLICATE_NODE = "duplicate-node", Conflict {
        "this process already runs a node with this id" => "drop that node first",
        "the ring already contains the node" => "nothing",
    }
    DIFFERENT_VOTERS = "different-voters", Usage {
        "nodes of one in-process cluster were given different voters" => "give all nodes the same set",
    }
    NO_STATE_MACHINE = "no-state-machine", Usage {
        "the builder has no state machine" => "call `state_machine`",
    }
    TRANSPORT_IN_USE = "transport-in-use", Conflict {
        "another Raft node runs on this transport or router"
            => "shut it down first, or give each group its own transport and router",
    }
    NO_DATA_DIR = "no-data-dir", Usage {
        "a Raft node has a transport with a socket, but no data directory"
            => "set `RaftBuilder::data_dir`. `in_memory` accepts the loss of all data at a restart",
    }
    JOIN_WITHOUT_ADDRESS = "join-without-address", Usage {
        "a node is to join over a transport, but names no address for the other members"
            => "set `JoinAs::addr`",
    }
}
