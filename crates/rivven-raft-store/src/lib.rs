//! Durable log, vote and snapshots for openraft, on redb.
#![doc = ""]
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod codec;
mod disk_reserve;
mod disk_usage;
mod error;
mod log;
mod log_cache;
mod mem;
mod membership;
mod node_dir;
mod plain;
mod record;
mod simulated;
mod snapshot;

pub use codec::{CodecError, EntryCodec, FieldReader, put_bytes, put_u64};
#[doc(hidden)]
pub use disk_reserve::DiskReserve;
#[doc(hidden)]
pub use disk_usage::DiskUsage;
pub use error::StoreError;
#[doc(hidden)]
pub use log::{LogActivity, LogCondition, verify_each, verify_salvage};
pub use log::{
    LogMonitor, LogOptions, LogOwner, LogReport, RedbLogReader, RedbLogStore, WriterMode, inspect,
    is_refillable, metrics::METRICS, salvage, verify,
};
pub use mem::MemLogStore;
pub use membership::{get_membership, put_membership};
pub use node_dir::{NodeDir, NodeDirError, PartialDir};
/// The version of openraft that the store is compiled with.
pub use openraft;
pub use plain::{CommandCodec, PlainCodec};
pub use record::Record;
/// The version of redb whose backends [`RedbLogStore::open_with_backend`] takes.
pub use redb;
pub use simulated::{DiskPace, DiskStats, SimulatedDisk};
pub use snapshot::{
    DamagedSnapshot, SnapshotContent, SnapshotError, SnapshotFile, SnapshotGap, SnapshotReceiver,
    SnapshotStore, SnapshotTransfer,
};
#[doc(hidden)]
pub use snapshot::{SNAPSHOT_END_BYTES, Trailer, write_snapshot};
