//! Record, settings and sizes that all rows of the benchmark share.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;

use crate::bench::burst::Bursts;

/// Size of every record.
pub(super) const RECORD_BYTES: usize = 1_000;

pub(super) const RECORD: Bytes = Bytes::from_static(&[7; RECORD_BYTES]);

/// Settings of a whole run.
pub(super) struct Setup {
    pub(super) carrier: rivven_transport::Carrier,
    pub(super) dir: PathBuf,
    /// Whether the run has a network namespace of its own.
    pub(super) is_isolated: bool,
    pub(super) sizes: Sizes,
}

pub(super) struct Sizes {
    /// Number of repetitions whose median is reported.
    pub(super) rounds: usize,
    /// Duration of a measurement under load.
    pub(super) load: Duration,
    /// Duration of a measurement in which nothing happens.
    pub(super) idle: Duration,
    pub(super) upkeep_interval: Duration,
    /// Number of records in the large partition.
    pub(super) records: u64,
    /// Number of idle partitions.
    pub(super) partitions: u32,
    pub(super) bursts: Bursts,
}

pub(super) const FULL: Sizes = Sizes {
    rounds: 3,
    load: Duration::from_secs(2),
    idle: Duration::from_secs(20),
    // The default of the nodes.
    upkeep_interval: Duration::from_secs(10),
    records: 1_000_000,
    partitions: 10_000,
    bursts: Bursts::FULL,
};

pub(super) const QUICK: Sizes = Sizes {
    rounds: 1,
    load: Duration::from_millis(200),
    idle: Duration::from_secs(1),
    upkeep_interval: Duration::from_millis(500),
    records: 10_000,
    partitions: 30,
    bursts: Bursts::QUICK,
};
