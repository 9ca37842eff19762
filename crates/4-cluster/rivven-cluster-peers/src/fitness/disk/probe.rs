//! The *probe*: a test write that checks the disk while the Raft log is idle.

use std::{io, path::Path, time::Duration};

use rivven_cluster_metadata::machine::ClusterState;
use rivven_disk::File;
use rivven_raft::RaftNode;
use rivven_transport::TaskGroup;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

use super::{DiskWatch, Probed};

/// Name of the file that the probe writes to. The file is unlinked as soon as it is open.
const PROBE_FILE: &str = "probe.tmp";

/// Bytes that the probe writes. They are not zeroes, because some file systems store zeroes as a hole.
const PROBE: [u8; 4 << 10] = [0xa5; 4 << 10];

/// Unix error number for an input/output error.
const EIO: i32 = 5;

/// Number of test writes that an idle disk gets per disk timeout. The disk timeout is the time after which an
/// unfinished write counts as hung.
const PROBES: u32 = 3;

impl DiskWatch {
    /// Periodically makes a test write to the disk while the Raft log is idle. Never returns. If the disk hangs, only
    /// one thread is blocked.
    pub(crate) async fn probe(
        &self,
        limit: impl Fn() -> Duration,
        node: &RaftNode<ClusterState>,
        tasks: &TaskGroup,
        ticks: Ticks,
    ) {
        let mut file = None;
        loop {
            let interval = limit() / PROBES;
            let idle = node.log_activity().idle_for().filter(|idle| *idle < interval);
            // Skip the test write if the Raft log has written recently. If the disk refused the last test write, do not
            // skip, because only another test write can clear that error.
            if let Some(idle) = idle.filter(|_| self.refusal().is_none()) {
                sleep(interval.saturating_sub(idle)).await;
                continue;
            }
            self.begin_probe();
            let mut error = None;
            if let Some(disk) = &self.simulated {
                disk.probe().await;
            } else {
                let dir = self.dir.clone();
                let open = file.take();
                match tasks.blocking(move || write(&dir, open)).await {
                    Ok(Ok(written)) => file = Some(written),
                    Ok(Err(failed)) => error = Some(failed),
                    // The node is shutting down.
                    Err(_) => {}
                }
            }
            self.end_probe(error);
            ticks.sleep(interval).await;
        }
    }

    fn begin_probe(&self) {
        lock(&self.probing).get_or_insert_with(Instant::now);
    }

    /// Records the result of a test write.
    ///
    /// An error counts as a disk failure only if it would hit the next write of the Raft log too. A full disk, a lack
    /// of file descriptors and an inaccessible directory would not hit that write, because the log's files are already
    /// open and have space reserved.
    fn end_probe(&self, failed: Option<Failed>) {
        let refusal = match failed {
            Some(Failed::Open(error) | Failed::Write(error))
                if error.kind() == io::ErrorKind::ReadOnlyFilesystem =>
            {
                Some(error.to_string())
            }
            Some(Failed::Write(error)) if cfg!(unix) && error.raw_os_error() == Some(EIO) => {
                Some(error.to_string())
            }
            // Nothing was written, so nothing new is known about the disk.
            Some(Failed::Open(_)) => self.refusal(),
            Some(Failed::Write(_)) | None => None,
        };
        // If the disk has refused the test write, treat that write as still running. Its duration then keeps growing,
        // until the disk counts as hung.
        if refusal.is_none() {
            let since = lock(&self.probing).take();
            *lock(&self.probed) = since.map(|since| Probed {
                ended: Instant::now(),
                took: since.elapsed(),
            });
        }
        *lock(&self.refusal) = refusal;
    }
}

/// Step of the probe that has failed.
#[derive(Debug)]
enum Failed {
    Open(io::Error),
    Write(io::Error),
}

/// Writes and syncs the probe file, and returns the open file for the next probe. Blocks.
fn write(dir: &Path, open: Option<File>) -> Result<File, Failed> {
    let create = || {
        let path = dir.join(PROBE_FILE);
        let file = File::update(&path, 0o600)?;
        rivven_disk::remove(&path).map(|()| file)
    };
    let file = open.map_or_else(create, Ok).map_err(Failed::Open)?;
    let written = file.write_all_at(&PROBE, 0).and_then(|()| file.sync_data());
    written.map(|()| file).map_err(Failed::Write)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_probe_is_in_progress_until_one_succeeds() {
        let disk = DiskWatch::new(Path::new(""), None);
        let probe = |failed| {
            disk.begin_probe();
            disk.end_probe(failed);
            (*lock(&disk.probing), disk.refusal())
        };
        let eio = || io::Error::from_raw_os_error(EIO);
        let first = probe(Some(Failed::Write(io::ErrorKind::ReadOnlyFilesystem.into())));
        assert!(first.0.is_some() && first.1.is_some());
        assert_eq!(probe(Some(Failed::Open(eio()))), first);
        assert_eq!(probe(None), (None, None));
        for harmless in [
            Failed::Open(eio()),
            Failed::Write(io::ErrorKind::StorageFull.into()),
        ] {
            assert_eq!(probe(Some(harmless)), (None, None));
        }
    }

    #[test]
    fn the_probe_leaves_no_file_and_reuses_its_space() {
        let dir = tempfile::tempdir().unwrap();
        // Left by a crash.
        std::fs::write(dir.path().join(PROBE_FILE), "x").unwrap();
        let file = write(dir.path(), None).unwrap();
        let file = write(dir.path(), Some(file)).unwrap();
        assert_eq!(file.size().unwrap(), 4 << 10);
        assert_eq!(rivven_disk::names(dir.path()).unwrap(), [""; 0]);
    }
}
