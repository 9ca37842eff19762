//! [`DiskMonitor`]: free space of the data directory, and free file descriptors of the process.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_runtime::{ProblemKind, context::Context};
use rivven_disk::{File, FileSystem};
use rivven_raft::storage::{DiskReserve, DiskUsage};
use rivven_transport::TaskGroup;
use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

/// Interval between measurements of the free disk space.
const INTERVAL: Duration = Duration::from_secs(10);

/// Interval between measurements while the disk is nearly full. It is short, so that an operator soon sees the effect
/// of a remedy.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// Age at which a measurement is ignored, because the disk may have stopped answering.
const MAX_AGE: Duration = Duration::from_secs(30);

// Otherwise the free space of a healthy disk would be unknown between two measurements.
const _: () = assert!(MAX_AGE.as_millis() > INTERVAL.as_millis());

/// A volume with this much free space never counts as nearly full.
///
/// The threshold equals the maximum size of the ballast file. That file reserves disk space, and the node releases the
/// space when the disk is full. If the threshold were lower, releasing the ballast alone could clear the warning
/// `disk-nearly-full`.
const AMPLE_BYTES: u64 = 256 << 20;

/// Number of files that the node opens at once to test whether it has free file descriptors. If it runs out of
/// descriptors during the test, it raises `open-files-exhausted`. A test with only one file would make this warning
/// flap while the process is close to its limit.
const SPARE_DESCRIPTORS: usize = 4;

/// Latest measurement of the disk.
#[derive(Debug)]
pub struct DiskMonitor {
    dir: PathBuf,
    latest: Mutex<Option<Measurement>>,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    usage: DiskUsage,
    shortage: Option<Shortage>,
}

/// Resource that the volume of the data directory is running out of.
#[derive(Clone, Copy, Debug)]
enum Shortage {
    Bytes,
    Inodes,
    /// The volume reports free space, but refuses it.
    Quota,
}

impl DiskMonitor {
    /// Creates the monitor of the data directory `dir`.
    pub(crate) fn new(dir: &Path) -> Arc<Self> {
        let dir = dir.to_path_buf();
        let latest = Mutex::new(None);
        Arc::new(Self { dir, latest })
    }

    /// Periodically measures the free space of the data directory. Also maintains the *ballast* file, in which the node
    /// reserves disk space for the case that the disk fills up. Never returns.
    ///
    /// The measurement has its own task, so that a hanging disk does not block the node's metrics.
    pub async fn run(self: Arc<Self>, tasks: TaskGroup) {
        loop {
            let dir = self.dir.clone();
            let latest = tasks.blocking(move || measure(&dir)).await.ok().flatten();
            *lock(&self.latest) = latest;
            let is_low = latest.is_some_and(|latest| latest.shortage.is_some());
            sleep(if is_low { SHORT_INTERVAL } else { INTERVAL }).await;
        }
    }

    pub(crate) fn latest(&self) -> Option<DiskUsage> {
        self.recent().map(|recent| recent.usage)
    }

    /// Raises or clears `disk-nearly-full` and `open-files-exhausted`. Never waits for the disk.
    pub(crate) fn review(&self, context: &Context) {
        let problems = &context.problems;
        problems.note(ProblemKind::DiskNearlyFull, self.lack_of_space());
        problems.note(ProblemKind::OpenFilesExhausted, self.lack_of_descriptors());
    }

    /// Returns a warning if the disk is nearly full.
    ///
    /// The text names the fixed threshold, not the current free space. The node logs a warning again whenever its text
    /// changes, so a changing figure would repeat the warning in the log.
    fn lack_of_space(&self) -> Option<String> {
        let recent = self.recent()?;
        let dir = self.dir.display();
        Some(match recent.shortage? {
            Shortage::Bytes => format!(
                "the volume of {dir} has less than {} MiB free, and the node takes no part once its log cannot grow; {}",
                low_bytes(recent.usage) >> 20,
                ProblemKind::DiskNearlyFull.remedy()
            ),
            Shortage::Inodes => format!(
                "the volume of {dir} has few or no inodes left, as `df -i` shows, and the node needs new files for \
                 snapshots and to start; remove other files, or enlarge the volume"
            ),
            Shortage::Quota => format!(
                "a quota or another limit that `df` does not show leaves {dir} no room for its ballast, and the node \
                 takes no part once its log cannot grow; raise the quota, or free some space within it"
            ),
        })
    }

    fn recent(&self) -> Option<Measurement> {
        lock(&self.latest).filter(|latest| latest.at.elapsed() < MAX_AGE)
    }

    fn lack_of_descriptors(&self) -> Option<String> {
        // Test for free file descriptors by opening `/dev/null`. Opening a file in the data directory would block if
        // the disk hangs.
        let path = match rivven_disk::is_simulated(&self.dir) {
            true => self.dir.join("lock"),
            false => PathBuf::from("/dev/null"),
        };
        let files: io::Result<Vec<File>> = (0..SPARE_DESCRIPTORS).map(|_| File::open(&path)).collect();
        rivven_disk::is_out_of_descriptors(&files.err()?).then(|| {
            let remedy = ProblemKind::OpenFilesExhausted.remedy();
            format!("its process has reached a limit of open files, so snapshots, records and HTTP connections may fail; {remedy}")
        })
    }
}

/// Restores the ballast, and measures the volume. Blocks.
fn measure(dir: &Path) -> Option<Measurement> {
    let held = DiskReserve::of(dir).hold_ballast();
    if let Err(error) = &held {
        tracing::debug!(%error, "the data directory has no ballast");
    }
    let usage = DiskUsage::of(dir).ok()?;
    let is_refused = held.is_err_and(|error| error.kind() == io::ErrorKind::QuotaExceeded);
    let shortage = if usage.free < low_bytes(usage) {
        Some(Shortage::Bytes)
    } else if FileSystem::of(dir).lacks_inodes {
        Some(Shortage::Inodes)
    } else {
        is_refused.then_some(Shortage::Quota)
    };
    let at = Instant::now();
    Some(Measurement { at, usage, shortage })
}

/// Free space below which the volume is nearly full.
fn low_bytes(usage: DiskUsage) -> u64 {
    AMPLE_BYTES.min(usage.size / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_old_measurement_is_not_reported() {
        let monitor = DiskMonitor::new(Path::new("."));
        let usage = DiskUsage::of(Path::new(".")).unwrap();
        *lock(&monitor.latest) = Some(Measurement {
            at: Instant::now(),
            usage,
            shortage: None,
        });
        tokio::time::advance(INTERVAL).await;
        assert_eq!(monitor.latest(), Some(usage));
        tokio::time::advance(MAX_AGE).await;
        assert_eq!(monitor.latest(), None);
    }
}
