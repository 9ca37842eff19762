//! Probe of an idle disk.

use std::{io, path::Path, time::Duration};

use rivven_cluster_state::machine::ClusterState;
use rivven_disk::File;
use rivven_raft::RaftNode;
use rivven_transport::TaskGroup;
use rivven_transport_rpc::internal::lock;
use tokio::time::{Instant, sleep};

use super::{DiskWatch, Probed};

/// File of the probe. It is deleted as soon as it is open.
const PROBE_FILE: &str = "probe.tmp";

/// Content of the probe. Not zeroes, because some file systems store zeroes as a hole.
const PROBE: [u8; 4 << 10] = [0xa5; 4 << 10];

/// Number of the input/output error on Unix.
const EIO: i32 = 5;

/// Number of probes within the time limit for one write.
const PROBES: u32 = 3;

impl DiskWatch {
    /// Writes to the disk while the log is idle. Never returns. A disk that hangs blocks a single thread.
    pub(crate) async fn probe(
        &self,
        limit: impl Fn() -> Duration,
        node: &RaftNode<ClusterState>,
        tasks: &TaskGroup,
    ) {
        let mut file = None;
        loop {
            let interval = limit() / PROBES;
            let idle = node.log_activity().idle_for().filter(|idle| *idle < interval);
            // Recent writes of the log make a probe needless. Only a probe clears a refusal, though.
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
                    // The node stops.
                    Err(_) => {}
                }
            }
            self.end_probe(error);
            sleep(interval).await;
        }
    }

    fn begin_probe(&self) {
        lock(&self.probing).get_or_insert_with(Instant::now);
    }

    /// Records the result of a probe.
    ///
    /// An error counts as a refusal only if the next write of the log would get it too. The log's files are open and have
    /// space reserved, so the log needs no free block, no free file descriptor, and no access to the directory.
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
        // A refused probe stays in progress, so that its growing age makes the disk count as hung.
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

/// Writes and syncs the probe, and returns its file for the next call. Blocks.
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
