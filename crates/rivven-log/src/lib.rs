//! Replicated partitions of records on top of `rivven-cluster`.
//!
//! | Task | Start with |
//! |---|---|
//! | Store and replicate partitions on a node | [`Log`], [`SegmentStore`] |
//! | Append, read and follow, on a node or in another program | [`LogClient`], [`PartitionLog`] |
//! | Append to a whole topic by key; read many partitions at once | [`Producer`], [`NewRecord`], [`Reader`] |
//! | Put a protocol of your own in front | [`PartitionLog::append_numbered`], [`PartitionLog::read`] |
//! | Store the batches yourself | [`LogStore`], [`conformance`] |
//! | Back up and restore | the crate `rivven-backup` |
//! | Watch sizes and lag | [`METRICS`], [`LogObserver`] |
#![doc = ""]
#![doc = include_str!("../README.md")]

mod batch;
mod client;
pub mod conformance;
mod error;
pub mod findings;
mod node;
#[doc(hidden)]
pub mod offline;
mod protocol;
mod record;
mod segments;
mod set_aside;
mod store;
mod wire;

pub use batch::{Batch, MAX_RECORD_BYTES, Sequence};
pub use client::{Appended, Fetched, LogClient, PartitionLog, Producer, Reader, Receipt, Record, Tail};
pub use error::LogError;
pub use node::{Log, LogObserver, LogOptions, METRICS, ReplicaStatus};
pub use record::NewRecord;
pub use segments::SegmentStore;
pub use store::{LogStore, Retention, StoredLog};

// For `rivven-backup` and the commands of `rivven-node`.
#[doc(hidden)]
pub use self::{client::RestoredEpochs, set_aside::SetAside, wire::RESTORING_SETTING};
