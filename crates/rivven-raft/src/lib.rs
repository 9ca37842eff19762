//! Raft consensus for replicated state machines. The underlying consensus library is not part of the API.
#![doc = ""]
#![doc = include_str!("../README.md")]
// Runs the example as a test.
#![cfg_attr(doctest, doc = concat!("```\n", include_str!("../examples/state_machine.rs"), "```"))]

// A write passes these modules, in this order:
// - `node::propose`, and `submit` of `rivven-raft-client`: find the leader, send the proposal there, and retry
// - `service::client`: receives proposals that other nodes and clients have sent to the leader
// - `core::node_log`: appends the entry to the log
// - `core::network`: replicates it to the followers, where `service` receives it
// - `core::adapter` and `state::applied`: apply it once it is committed
//
// After the death of a leader, `node::leader_exit` and `core::elections` decide when another node stands for election.

mod backup;
mod builder;
mod core;
mod fabric;
#[doc(hidden)]
pub mod internal;
mod metrics;
mod node;
mod offline;
mod runtime;
mod service;
mod snapshots;
mod state;
mod status;
mod types;
mod wire;

pub use builder::RaftBuilder;
pub use node::RaftNode;
pub use rivven_raft_client::{
    ApplyCtx, Consistency, InitializeError, MAX_COMMAND_BYTES, ProposeError, RaftConfig, Read, ReadError,
    StartError, StateMachine,
};
pub use rivven_raft_client::{Client, ConnectError};
pub use rivven_transport_rpc::Outcome;
pub use rivven_types::{NodeId, PeerAddr};
pub use status::{RaftStatus, Role};

pub use self::{recovery::Backup, storage::NodeDir, wiring::Fabric};

/// The key-value store that a node runs unless it is given a [`StateMachine`], with its transactions, leases and watches.
pub mod keys {
    pub use crate::node::kv_watch::KvWatch;
    pub use rivven_kv::{
        CompareTarget, Comparison, KeyRange, KvChanges, KvCommand, KvCompare, KvEntry, KvEvent, KvLease,
        KvOp, KvOpResult, KvPage, KvQuery, KvQuotas, KvReadError, KvResponse, KvStore, KvTxn, KvUse, LeaseId,
        Lifetime, MAX_COUNTED_KEYS, MAX_DELETED_KEYS, MAX_HISTORY_BYTES, MAX_HISTORY_EVENTS, MAX_KEY_BYTES,
        MAX_LEASE_KEYS, MAX_LEASE_TTL_MS, MAX_LEASES, MAX_TXN_OPS, MAX_TXN_READ_BYTES, MAX_VALUE_BYTES,
        MIN_LEASE_TTL_MS, Refusal,
    };
    pub use rivven_raft_client::KvClientWatch;
    pub use rivven_raft_client::{KvUpdate, KvWatchError, WatchFrom};
}

/// Sessions, by which a repeated proposal is applied once, and the limits of clients.
pub mod sessions {
    pub use crate::core::tick::TICK_INTERVAL;
    pub use rivven_raft_client::{
        CLIENT_SESSIONS, ClientLimits, MAX_KEPT_REPLY_BYTES, MAX_SESSION_REPLY_BYTES, MAX_SESSION_TTL_MS,
        MAX_SESSIONS, MIN_SESSION_TTL_MS, RESERVED_SESSIONS, SESSION_WINDOW, SessionId,
    };
    pub use rivven_raft_client::{ProposalId, ProposeOptions, Session};
    pub use rivven_transport_rpc::identity::Role as CallerRole;
}

/// Joining, changes of the members, and transfers of the leadership.
pub mod membership {
    #[doc(hidden)]
    pub use crate::node::membership::ask_to_join;
    pub use crate::node::membership::{JoinAs, MemberChanged};
    pub use rivven_raft_client::{
        MemberError, MemberOptions, TransferError,
        system::membership::{
            DEFAULT_PRIORITY, JoinRequest, MAX_MEMBERS, MAX_MEMBERSHIP_EVENTS, MAX_PRIORITY, MemberChange,
            MemberInfo, MemberRefusal, MemberRole, MemberStanding, MemberStep, MembershipEvent,
            MembershipEventKind, MembershipPlan, MembershipView, QuorumState, Replace, StepBlocker,
        },
    };
    pub use rivven_types::InstanceId;
}

/// Feature levels, by which a group is upgraded node by node.
pub mod features {
    pub use crate::node::features::{FeatureLevels, FeatureView};
    pub use rivven_raft_client::{BASE_LEVEL, FinalizeError, MAX_FEATURES, RIVVEN_FEATURE, RIVVEN_LEVEL};
}

/// The data directory of a node, and a simulated disk.
pub mod storage {
    pub use crate::snapshots::rate::MIN_SNAPSHOT_RATE;
    pub use rivven_raft_client::StorageError;
    pub use rivven_raft_store::{
        DiskPace, DiskStats, NodeDir, NodeDirError, PartialDir, SimulatedDisk, SnapshotError, StoreError,
    };
    #[doc(hidden)]
    pub use rivven_raft_store::{DiskReserve, DiskUsage, LogActivity};
}

/// Backups and their restore, checks of a stopped node, and the recovery of a lost quorum.
pub mod recovery {
    pub use crate::backup::{Backup, BackupError, BackupOptions};
    pub use crate::offline::{
        BackupReport, BackupSignature, DirCheck, LogCheck, LogPosition, MemberEntry, OfflineError,
        RecoveryPlan, RestoreAs, Trust, check_dir, plan_recovery, recover, restore_backup, verify_backup,
        verify_log,
    };
    pub use rivven_raft_client::{MAX_REFOUNDINGS, REFOUNDING_GAP, Refounding, RefoundingCause};
}

/// Watches of [`RaftStatus`], metrics, and digests of replicas.
pub mod monitoring {
    pub use crate::metrics::METRICS;
    #[doc(hidden)]
    pub use crate::node::outcomes::{Outcomes, RequestOutcomes};
    pub use crate::status::{Leadership, NoLeader, RaftWatch, StatusChange, StatusUpdate};
    pub use rivven_raft_client::Digest;
    #[doc(hidden)]
    pub use rivven_raft_client::{CommandObserver, ObservedCommand, ObservedResult, OwnChange};
    pub use rivven_raft_store::METRICS as LOG_METRICS;
}

/// The network and the tasks on which a node runs.
pub mod wiring {
    pub use crate::fabric::Fabric;
    pub use rivven_transport_rpc::{MemoryNetwork, TaskGroup};
}
