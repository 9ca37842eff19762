//! Replicated partitions of records on top of `rivven-cluster`.
//!
//! | Task | Start with |
//! |---|---|
//! | Store and replicate partitions on a node | [`Log`], [`SegmentStore`] |
//! | Append, read and follow, on a node or in another program | [`LogClient`], [`PartitionLog`] |
//! | Append to a whole topic by key; read many partitions at once | [`Producer`], [`NewRecord`], [`Reader`] |
//! | Put a protocol of your own in front | [`PartitionLog::append_numbered`], [`PartitionLog::read`] |
//! | Store the batches yourself | [`LogStore`], [`conformance`] |
//! | Back up and restore | the crate `rivven-backup`, which uses [`PartitionLog::read_batches`] and [`PartitionLog::restore`] |
//! | Bring back records that an unclean election has overruled | [`SetAside`] |
//! | Check, trim and salvage the store of a stopped node | [`offline`] |
//! | Watch sizes and lag | [`METRICS`], [`LogObserver`] |
#![doc = ""]
#![doc = include_str!("../README.md")]

mod batch;
mod client;
pub mod conformance;
mod error;
pub mod findings;
mod node;
pub mod offline;
mod protocol;
mod record;
mod segments;
mod set_aside;
mod store;
mod wire;

pub use batch::{Batch, MAX_RECORD_BYTES, Sequence};
pub use client::{
    Appended, Fetched, LogClient, PartitionLog, Producer, Reader, Receipt, Record, RestoredEpochs, Tail,
};
pub use error::LogError;
pub use node::{Log, LogObserver, LogOptions, METRICS, ReplicaStatus};
pub use record::NewRecord;
pub use segments::SegmentStore;
pub use set_aside::SetAside;
pub use store::{LogStore, Retention, StoredLog};
pub use wire::RESTORING_SETTING;
