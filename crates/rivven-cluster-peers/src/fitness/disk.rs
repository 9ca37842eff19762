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
    /// End and duration of the last probe.
    probed: Mutex<Option<(Instant, Duration)>>,
    /// Error of the last probe, if the disk has refused it.
    refusal: Mutex<Option<String>>,
    /// Age of the call in progress at the latest samples.
    samples: Mutex<[Duration; SAMPLES]>,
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

    /// Age of the oldest call to the disk in progress, and the highest such age in the recent past.
    pub(crate) fn latency(&self, log: &LogActivity) -> (Duration, Duration) {
        let probing = lock(&self.probing).map(|since| since.elapsed());
        let writing = probing.max(log.unanswered_for()).unwrap_or_default();
        let samples = *lock(&self.samples);
        (writing, samples.into_iter().fold(writing, Duration::max))
    }

    /// Duration of the last write, or the age of the one in progress if that is longer.
    pub(crate) fn last_sync(&self, log: &LogActivity) -> Duration {
        let probed = *lock(&self.probed);
        let probed = probed.filter(|(ended, _)| log.idle_for().is_none_or(|idle| ended.elapsed() < idle));
        let last = probed.map(|(_, took)| took).or(log.latency());
        let probing = lock(&self.probing).map(|since| since.elapsed());
        probing.max(log.writing_for()).max(last).unwrap_or_default()
    }

    /// Error of the last probe, if the disk has refused it.
    pub(crate) fn refusal(&self) -> Option<String> {
        lock(&self.refusal).clone()
    }

    /// Replaces the oldest sample.
    pub(crate) fn sample(&self, log: &LogActivity) {
        let (writing, _) = self.latency(log);
        let mut samples = lock(&self.samples);
        samples.rotate_right(1);
        let [latest, ..] = &mut *samples;
        *latest = writing;
    }
}
