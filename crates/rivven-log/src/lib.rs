//! Replicated partitions of records on top of `rivven-cluster`.

mod batch;
mod store;

pub use batch::{Batch, MAX_RECORD_BYTES, Sequence};
pub use store::{LogStore, Retention, StoredLog};
