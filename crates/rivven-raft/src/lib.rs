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

pub use self::core::tick::TICK_INTERVAL;
pub use backup::{Backup, BackupError};
pub use builder::RaftBuilder;
pub use fabric::Fabric;
pub use metrics::METRICS;
pub use node::{
    RaftNode,
    features::{FeatureLevels, FeatureView},
    kv_watch::KvWatch,
    membership::{JoinAs, MemberChanged, ask_to_join},
    outcomes::{Outcomes, RequestOutcomes},
};
pub use offline::{
    BackupReport, BackupSignature, DirCheck, LogCheck, LogPosition, MemberEntry, OfflineError, RecoveryPlan,
    RestoreAs, check_dir, plan_recovery, recover, restore_backup, verify_backup, verify_log,
};
pub use snapshots::rate::MIN_SNAPSHOT_RATE;
pub use status::{Leadership, NoLeader, RaftStatus, RaftWatch, Role, StatusChange, StatusUpdate};

#[cfg(feature = "signed-backups")]
pub use offline::{restore_backup_from, verify_backup_from};
pub use rivven_kv::{
    CompareTarget, Comparison, KeyRange, KvChanges, KvCommand, KvCompare, KvEntry, KvEvent, KvLease, KvOp,
    KvOpResult, KvPage, KvQuery, KvQuotas, KvReadError, KvResponse, KvStore, KvTxn, KvUse, LeaseId, Lifetime,
    MAX_DELETED_KEYS, MAX_HISTORY_BYTES, MAX_HISTORY_EVENTS, MAX_KEY_BYTES, MAX_LEASE_KEYS, MAX_LEASE_TTL_MS,
    MAX_LEASES, MAX_TXN_OPS, MAX_TXN_READ_BYTES, MAX_VALUE_BYTES, MIN_LEASE_TTL_MS, Refusal,
};
pub use rivven_raft_client::{Client, ConnectError, KvClientWatch, ProposalId, ProposeOptions, Session};
pub use rivven_raft_proto::{
    ApplyCtx, CLIENT_SESSIONS, ClientLimits, CommandObserver, Consistency, Digest, FinalizeError,
    InitializeError, KvUpdate, KvWatchError, MAX_COMMAND_BYTES, MAX_FEATURES, MAX_KEPT_REPLY_BYTES,
    MAX_REFOUNDINGS, MAX_SESSION_REPLY_BYTES, MAX_SESSION_TTL_MS, MAX_SESSIONS, MIN_SESSION_TTL_MS,
    MemberError, MemberOptions, ObservedCommand, ObservedResult, OwnChange, ProposeError, REFOUNDING_GAP,
    RESERVED_SESSIONS, RIVVEN_FEATURE, RIVVEN_LEVEL, RaftConfig, Read, ReadError, Refounding,
    RefoundingCause, SESSION_WINDOW, SessionId, StartError, StateMachine, TransferError, WatchFrom,
    system::membership::{
        DEFAULT_PRIORITY, JoinRequest, MAX_MEMBERS, MAX_MEMBERSHIP_EVENTS, MAX_PRIORITY, MemberChange,
        MemberInfo, MemberRefusal, MemberRole, MemberStanding, MemberStep, MembershipEvent,
        MembershipEventKind, MembershipPlan, MembershipView, QuorumState, Replace, StepBlocker,
    },
};
pub use rivven_raft_store_impl::{
    DiskPace, DiskReserve, DiskStats, DiskUsage, LogActivity, METRICS as LOG_METRICS, NodeDir, NodeDirError,
    PartialDir, SimulatedDisk, SnapshotError, StoreError,
};
pub use rivven_transport_rpc::{MemoryNetwork, Outcome, TaskGroup, identity::Role as CallerRole};
pub use rivven_types::{InstanceId, NodeId, PeerAddr};

/// Former name of [`LogPosition`].
#[deprecated(note = "renamed to `LogPosition`")]
pub type LogPlace = LogPosition;

/// Former name of [`MemberEntry`].
#[deprecated(note = "renamed to `MemberEntry`")]
pub type MemberPlace = MemberEntry;

/// Former name of [`StepBlocker`].
#[deprecated(note = "renamed to `StepBlocker`")]
pub type MemberHold = StepBlocker;
