//! [`DiskWatch`]: notices a disk that does not answer, by the age of the call in progress.
//!
//! The writes are those of the log. While the log is idle, a probe writes instead. A probe that the disk refuses counts
//! as in progress until one succeeds, so a file system that has turned read-only is treated like one that hangs.

mod probe;

use std::{
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use rivven_raft::{LogActivity, SimulatedDisk};
use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

/// Number of samples that are kept. They span twice the limit for one write, so that a disk on which every write is too
/// slow does not count as recovered between two of them.
const SAMPLES: usize = 16;

/// Observations of the disk of the data directory.
#[derive(Debug)]
pub(crate) struct DiskWatch {
    dir: PathBuf,
    simulated: Option<SimulatedDisk>,
    /// Start of the probe in progress.
    probing: Mutex<Option<Instant>>,
    probed: Mutex<Option<Probed>>,
    /// Error of the last probe, if the disk has refused it.
    refusal: Mutex<Option<String>>,
    /// Age of the call in progress at the latest samples.
    samples: Mutex<[Duration; SAMPLES]>,
}

/// Last probe that the disk has not refused.
#[derive(Clone, Copy, Debug)]
struct Probed {
    ended: Instant,
    took: Duration,
}

/// Waiting time of the calls to the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latency {
    /// Age of the oldest call in progress.
    pub(crate) writing: Duration,
    /// Highest value of `writing` in the recent past.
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

    /// Latency of the calls of the log and of the probe.
    pub(crate) fn latency(&self, log: &LogActivity) -> Latency {
        let probing = lock(&self.probing).map(|since| since.elapsed());
        let writing = probing.max(log.unanswered_for()).unwrap_or_default();
        let samples = *lock(&self.samples);
        let slowest = samples.into_iter().fold(writing, Duration::max);
        Latency { writing, slowest }
    }

    /// Duration of the last write, or the age of the one in progress if that is longer.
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

    /// Error of the last probe, if the disk has refused it.
    pub(crate) fn refusal(&self) -> Option<String> {
        lock(&self.refusal).clone()
    }

    /// Replaces the oldest sample.
    pub(crate) fn sample(&self, log: &LogActivity) {
        let writing = self.latency(log).writing;
        let mut samples = lock(&self.samples);
        samples.rotate_right(1);
        let [latest, ..] = &mut *samples;
        *latest = writing;
    }
}
