//! Client of a Raft group, and the commands, system state and messages that it shares with the nodes.
//!
//! Part of `rivven-raft`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

pub mod client;
pub mod command;
pub mod config;
pub mod consistency;
pub mod error;
mod kv;
pub mod limits;
pub mod machine;
pub mod observer;
pub mod session;
pub mod submit;
pub mod system;
pub mod watch;
pub mod wire;

pub use client::{Client, ConnectError, KvClientWatch};
pub use command::MAX_COMMAND_BYTES;
pub use config::RaftConfig;
pub use consistency::{Consistency, Read};
pub use error::{
    ProposeError, ReadError,
    node::{FinalizeError, InitializeError, StartError, StorageError, TransferError},
};
pub use machine::{ApplyCtx, CLIENT_SESSIONS, ClientLimits, StateMachine, numbering::REFOUNDING_GAP};
pub use observer::{CommandObserver, ObservedCommand, ObservedResult, OwnChange};
pub use session::Session;
pub use submit::proposal::{ProposalId, ProposeOptions};
pub use system::membership::{
    DEFAULT_PRIORITY, JoinRequest, MAX_MEMBERS, MAX_MEMBERSHIP_EVENTS, MAX_PRIORITY, MemberChange,
    MemberInfo, MemberRefusal, MemberRole, MemberStanding, MemberStep, MembershipEvent, MembershipEventKind,
    MembershipPlan, MembershipView, QuorumState, Replace, StepBlocker,
    change::{MemberError, MemberOptions},
};
pub use system::{
    BASE_LEVEL, MAX_FEATURES, MAX_KEPT_REPLY_BYTES, MAX_REFOUNDINGS, MAX_SESSION_REPLY_BYTES,
    MAX_SESSION_TTL_MS, MAX_SESSIONS, MIN_SESSION_TTL_MS, RESERVED_SESSIONS, RIVVEN_FEATURE, RIVVEN_LEVEL,
    Refounding, RefoundingCause, SESSION_WINDOW, SessionId, digest::Digest,
};
pub use watch::{KvUpdate, KvWatchError, WatchFrom};
