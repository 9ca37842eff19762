//! Raft consensus for replicated state machines. The underlying consensus library is not part of the API.
//!
//! [`RaftNode`] replicates a [`StateMachine`] to several nodes, which apply the same commands in the same order.
//! [`KvStore`] is a ready-made state machine.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]
// Runs the example as a test.
#![cfg_attr(doctest, doc = concat!("```\n", include_str!("../examples/state_machine.rs"), "```"))]

// A write passes these modules, in this order:
// - `node::propose` and `submit`: find the leader, send the proposal there, and retry
// - `service::client`: receives proposals that other nodes and clients have sent to the leader
// - `core::node_log`: appends the entry to the log
// - `core::network`: replicates it to the followers, where `service` receives it
// - `core::adapter` and `state::applied`: apply it once it is committed
//
// After the death of a leader, `node::leader_exit` and `core::elections` decide when another node stands for election.

// Each group of modules imports only from itself and from the groups above it.

// Types, clocks, encodings and messages.
mod clock;
mod codec;
mod consistency;
mod digest;
mod machine;
mod metrics;
mod quiet;
mod runtime;
mod scope;
mod types;
mod wire;

// The replicated state, and the status of a node.
mod error;
mod kv;
mod state;
mod status;

// The consensus core with its disk and its peers, and the way of a proposal to the leader.
mod config;
mod core;
mod fabric;
mod submit;

// A running node, and what works on one.
mod backup;
mod kv_watch;
mod node;
mod observer;
mod offline;

// Handlers of requests, the start of a node, and clients.
mod builder;
mod client;
mod client_command;
mod service;
mod session;

pub use self::core::snapshot_rate::MIN_SNAPSHOT_RATE;
pub use backup::{Backup, BackupError};
pub use builder::RaftBuilder;
pub use client::{Client, ConnectError, KvClientWatch};
pub use config::RaftConfig;
pub use consistency::{Consistency, Read};
pub use error::{FinalizeError, InitializeError, ProposeError, ReadError, StartError, TransferError};
pub use fabric::Fabric;
pub use kv_watch::{KvUpdate, KvWatch, KvWatchError, WatchFrom};
pub use machine::{ApplyCtx, CLIENT_SESSIONS, ClientLimits, StateMachine};
pub use metrics::METRICS;
pub use node::features::{FeatureLevels, FeatureView};
pub use node::{
    RaftNode,
    membership::{JoinAs, MemberChanged, MemberError, MemberOptions, ask_to_join},
};
pub use observer::{CommandObserver, ObservedCommand, ObservedResult, OwnChange};
pub use offline::{
    BackupReport, BackupSignature, DirCheck, LogCheck, LogPosition, MemberEntry, OfflineError, RecoveryPlan,
    RestoreAs, check_dir, plan_recovery, recover, restore_backup, restore_backup_from, verify_backup,
    verify_backup_from, verify_log,
};
pub use rivven_kv::{
    CompareTarget, Comparison, KeyRange, KvChanges, KvCommand, KvCompare, KvEntry, KvEvent, KvLease, KvOp,
    KvOpResult, KvPage, KvQuery, KvQuotas, KvReadError, KvResponse, KvStore, KvTxn, KvUse, LeaseId, Lifetime,
    MAX_DELETED_KEYS, MAX_HISTORY_BYTES, MAX_HISTORY_EVENTS, MAX_KEY_BYTES, MAX_LEASE_KEYS, MAX_LEASE_TTL_MS,
    MAX_LEASES, MAX_TXN_OPS, MAX_TXN_READ_BYTES, MAX_VALUE_BYTES, MIN_LEASE_TTL_MS, Refusal,
};
pub use session::Session;
pub use state::membership::{
    DEFAULT_PRIORITY, JoinRequest, MAX_MEMBERS, MAX_MEMBERSHIP_EVENTS, MAX_PRIORITY, MemberChange,
    MemberInfo, MemberRefusal, MemberRole, MemberStanding, MemberStep, MembershipEvent, MembershipEventKind,
    MembershipPlan, MembershipView, QuorumState, Replace, StepBlocker,
};
pub use status::{Leadership, NoLeader, RaftStatus, RaftWatch, Role, StatusChange, StatusUpdate};
pub use submit::proposal::{ProposalId, ProposeOptions};

pub use self::core::tick::TICK_INTERVAL;
pub use digest::Digest;
pub use state::system::{
    MAX_FEATURES, MAX_KEPT_REPLY_BYTES, MAX_REFOUNDINGS, MAX_SESSION_REPLY_BYTES, MAX_SESSION_TTL_MS,
    MAX_SESSIONS, MIN_SESSION_TTL_MS, REFOUNDING_GAP, RESERVED_SESSIONS, RIVVEN_FEATURE, RIVVEN_LEVEL,
    Refounding, RefoundingCause, SESSION_WINDOW, SessionId,
};

pub use rivven_raft_store::{
    DiskPace, DiskStats, DiskUsage, LogActivity, METRICS as LOG_METRICS, NodeDir, NodeDirError, PartialDir,
    SimulatedDisk, SnapshotError, StoreError,
};
pub use rivven_transport::{MemoryNetwork, Outcome, TaskGroup, identity::Role as CallerRole};
pub use rivven_types::{InstanceId, NodeId, PeerAddr};

/// Size limit in bytes of an encoded command. Larger commands are refused before they are proposed.
pub const MAX_COMMAND_BYTES: usize = 4 << 20;

/// Former name of [`LogPosition`].
#[deprecated(note = "renamed to `LogPosition`")]
pub type LogPlace = LogPosition;

/// Former name of [`MemberEntry`].
#[deprecated(note = "renamed to `MemberEntry`")]
pub type MemberPlace = MemberEntry;

/// Former name of [`StepBlocker`].
#[deprecated(note = "renamed to `StepBlocker`")]
pub type MemberHold = StepBlocker;
