//! Replicated partitions of records on top of `rivven-cluster`.

mod batch;
pub mod conformance;
mod segments;
mod store;

pub use batch::{Batch, MAX_RECORD_BYTES, Sequence};
pub use segments::SegmentStore;
pub use store::{LogStore, Retention, StoredLog};
