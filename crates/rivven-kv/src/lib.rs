//! Key-value store as a pure state machine.
#![doc = ""]
#![doc = include_str!("../README.md")]

mod apply;
mod command;
pub mod expiry;
mod history;
mod lease;
mod owner;
mod query;
mod quota;
mod range;
mod read;
pub mod records;
mod refusal;
pub mod shared_map;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;

pub use apply::check::{MAX_COUNTED_KEYS, MAX_KEY_BYTES, MAX_TXN_OPS, MAX_VALUE_BYTES};
pub use apply::write::{MAX_DELETED_KEYS, MAX_TXN_READ_BYTES};
pub use command::{
    CompareTarget, Comparison, KvCommand, KvCompare, KvEntry, KvOp, KvOpResult, KvResponse, KvTxn, LeaseId,
    Lifetime,
};
pub use history::{MAX_HISTORY_BYTES, MAX_HISTORY_EVENTS};
pub use lease::{MAX_LEASE_KEYS, MAX_LEASE_TTL_MS, MAX_LEASES, MIN_LEASE_TTL_MS};
pub use owner::KvUse;
#[doc(hidden)]
pub use query::key_use::KeyUse;
pub use query::{
    KvAnswer, KvQuery,
    listing::{KvLeaseKeys, KvLeases},
    page::KvPage,
};
pub use quota::KvQuotas;
pub use range::KeyRange;
pub use read::{ChangePosition, KvChanges, KvEvent, KvLease, KvReadError};
pub use refusal::Refusal;
pub use store::KvStore;

/// Parts for the other crates of this workspace. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        apply::check::check_txn_entries,
        query::{
            listing::{ListAnswer, ListQuery, RestrictedReader},
            predecessor::{Predecessor, PredecessorQuery},
            turn::{HolderLimit, Turn},
        },
        store::defragment::Defragmenter,
    };
}
