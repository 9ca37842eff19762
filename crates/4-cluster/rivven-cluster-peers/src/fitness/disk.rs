//! [`DiskWatch`]: detects a hung disk by how long the current disk operation has been running.
//!
//! It watches the writes of the Raft log. While the log is idle, it makes a test write, the *probe*, instead. If the
//! disk refuses a probe, that probe counts as still running until a later probe succeeds. A file system that has turned
//! read-only is thus treated like a hung disk.

mod probe;

use std::{
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use rivven_raft::storage::{LogActivity, SimulatedDisk};
use rivven_types::internal::lock;
use tokio::time::Instant;

/// Number of latency samples that are kept. Together, the samples cover twice the write timeout.
///
/// With a shorter window, a disk on which every write is too slow could seem to recover between two writes.
const SAMPLES: usize = 16;

/// Observations of the disk of the data directory.
#[derive(Debug)]
pub(crate) struct DiskWatch {
    dir: PathBuf,
    simulated: Option<SimulatedDisk>,
    /// Time at which the running probe began.
    probing: Mutex<Option<Instant>>,
    probed: Mutex<Option<Probed>>,
    /// Error with which the disk has refused the last test write, if any.
    refusal: Mutex<Option<String>>,
    /// Recent latency samples. A sample says how long the oldest unfinished disk operation had been running when the
    /// sample was taken. It is zero if no operation was running.
    samples: Mutex<[Duration; SAMPLES]>,
}

/// Last test write that ended without a disk error: when it ended, and how long it took. A full disk does not count as
/// a disk error.
#[derive(Clone, Copy, Debug)]
struct Probed {
    ended: Instant,
    took: Duration,
}

/// Current and recent latency of disk operations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latency {
    /// Time for which the oldest unfinished disk operation has been running.
    pub(crate) writing: Duration,
    /// Highest disk latency in the recent samples, including the current value of `writing`.
    pub(crate) slowest: Duration,
}

impl DiskWatch {
    pub(crate) fn new(dir: &Path, simulated: Option<SimulatedDisk>) -> Self {
        Self {
            dir: dir.to_path_buf(),
            simulated,
            probing: Mutex::default(),
            probed: Mutex::default(),
            refusal: Mutex::default(),
            samples: Mutex::default(),
        }
    }

    /// Latency of the disk, taken from both the Raft log's operations and the probe's test writes.
    pub(crate) fn latency(&self, log: &LogActivity) -> Latency {
        let probing = lock(&self.probing).map(|since| since.elapsed());
        let writing = probing.max(log.unanswered_for()).unwrap_or_default();
        let samples = *lock(&self.samples);
        let slowest = samples.into_iter().fold(writing, Duration::max);
        Latency { writing, slowest }
    }

    /// Duration of the last write. If a write in progress has already taken longer, returns its duration so far.
    pub(crate) fn last_sync(&self, log: &LogActivity) -> Duration {
        let probed = *lock(&self.probed);
        let is_newer_than_log =
            |probed: &Probed| log.idle_for().is_none_or(|idle| probed.ended.elapsed() < idle);
        let last = probed
            .filter(is_newer_than_log)
            .map(|probed| probed.took)
            .or(log.latency());
        let probing = lock(&self.probing).map(|since| since.elapsed());
        probing.max(log.writing_for()).max(last).unwrap_or_default()
    }

    /// Error with which the disk has refused the last test write, if any.
    pub(crate) fn refusal(&self) -> Option<String> {
        lock(&self.refusal).clone()
    }

    /// Samples the current latency, and drops the oldest sample.
    pub(crate) fn sample(&self, log: &LogActivity) {
        let writing = self.latency(log).writing;
        let mut samples = lock(&self.samples);
        samples.rotate_right(1);
        let [latest, ..] = &mut *samples;
        *latest = writing;
    }
}
