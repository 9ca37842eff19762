//! Client of a cluster for other programs: keys, locks, elections and partition leaders, without a Raft node.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![doc = ""]
#![doc = include_str!("../README.md")]

pub mod calls;
pub mod client;
pub mod entity;
mod error;
mod handles;
pub mod kv;
mod leader;
pub mod owner;
pub mod requester;
mod retry;
mod stream;
pub mod typed;

pub use calls::{Call, Context, Target};
pub use client::{Client, ClientConfig, ClientError, LeaderWatch, TopicLeaders};
pub use entity::{Entity, EntityRef, Handle};
pub use error::{
    ReadError, WriteError,
    program::{BoxError, Error, Result},
};
pub use kv::{
    Election, ElectionGuard, ElectionLeader, ElectionWatch, Kv, KvCommitted, KvListing, KvRemoved, KvWatch,
    KvWritten, Lock, LockContender, LockError, LockGuard, LockListing, LockLost, LockState, Swap,
};
pub use leader::{Lapsed, LeaderError, PartitionLeader};
pub use owner::OwnerMethod;
pub use requester::Requester;
pub use retry::Retry;
pub use typed::{Key, KeyWatch, Mirror, MirrorView, Storable};

// Types of the signatures above.
pub use rivven_kv::{
    CompareTarget, Comparison, KeyRange, KvCompare, KvEntry, KvEvent, KvLease, KvLeaseKeys, KvLeases, KvOp,
    KvOpResult, KvReadError, KvTxn, LeaseId, Lifetime, MAX_COUNTED_KEYS, MAX_KEY_BYTES, MAX_VALUE_BYTES,
    Refusal,
};
pub use rivven_partition::{LeaderEpoch, TopicId};
pub use rivven_raft_client::{Consistency, KvUpdate, KvWatchError, Read, SessionId, WatchFrom};
pub use rivven_transport::{CallCtx, CallError, Method, Outcome, Rejection, identity, methods};
pub use rivven_types::{NodeId, PeerAddr};
