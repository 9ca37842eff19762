//! Durable log, vote and snapshots for openraft, on redb.
//!
//! Generic over openraft's `RaftTypeConfig`; independent of the transport and the state machine:
//!
//! - [`EntryCodec`] converts the caller's entries, votes and memberships to bytes. The format on disk is the caller's,
//!   not openraft's, so an openraft release cannot make old data unreadable.
//! - [`NodeDir`] is the data directory of a node: its lock, owner and boot epoch.
//! - [`RedbLogStore`] stores the log in one file, with group commit: one fsync per batch of operations.
//! - [`SnapshotStore`] stores snapshots in files and keeps the two newest verified ones.
//! - [`SimulatedDisk`] simulates the disk of a log: writes take simulated time, and a crash loses unsynced data.
//! - [`MemLogStore`] keeps the log in memory: deterministic, without a thread, lost when the process ends.
#![forbid(unsafe_code)]

mod codec;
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
pub use disk_usage::DiskUsage;
pub use error::StoreError;
pub use log::{
    LogActivity, LogCondition, LogMonitor, LogOptions, LogOwner, LogReport, RedbLogReader, RedbLogStore,
    WriterMode, inspect, is_refillable, metrics::METRICS, salvage, verify, verify_each, verify_salvage,
};
pub use mem::MemLogStore;
pub use membership::{get_membership, put_membership};
pub use node_dir::{NodeDir, NodeDirError, PartialDir};
/// Re-export of the supported openraft release. The exact version is pinned, because openraft is an alpha.
pub use openraft;
pub use plain::{CommandCodec, PlainCodec};
pub use record::Record;
pub use simulated::{DiskPace, DiskStats, SimulatedDisk};
pub use snapshot::{
    DamagedSnapshot, SNAPSHOT_END_BYTES, SnapshotContent, SnapshotError, SnapshotFile, SnapshotGap,
    SnapshotReceiver, SnapshotStore, SnapshotTransfer, Trailer, write_snapshot,
};

/// Compiles and runs the example of the README with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
