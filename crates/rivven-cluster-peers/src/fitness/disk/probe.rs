//! Probe of an idle disk.

use std::{io, path::Path, time::Duration};

use rivven_cluster_state::machine::ClusterState;
use rivven_disk::File;
use rivven_raft::RaftNode;
use rivven_transport::TaskGroup;
use rivven_transport_rpc::internal::lock;
use tokio::time::{Instant, sleep};

use super::DiskWatch;

/// File of the probe. It is deleted as soon as it is open.
const PROBE_FILE: &str = "probe.tmp";

/// Content of the probe. Not zeroes, because some file systems store zeroes as a hole.
const PROBE: [u8; 4 << 10] = [0xa5; 4 << 10];

/// Probes within the limit for one write.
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
            if let Some(idle) = node.log_activity().idle_for().filter(|idle| *idle < interval) {
                sleep(interval.saturating_sub(idle)).await;
                continue;
            }
            *lock(&self.probing) = Some(Instant::now());
            if let Some(disk) = &self.simulated {
                disk.responds().await;
            } else {
                let (dir, open) = (self.dir.clone(), file.take());
                // An error is an answer too. The log reports its own errors.
                file = tasks
                    .blocking(move || write(&dir, open).ok())
                    .await
                    .ok()
                    .flatten();
            }
            *lock(&self.probing) = None;
            sleep(interval).await;
        }
    }
}

/// Writes and syncs the probe, and returns its file for the next call. Blocks.
fn write(dir: &Path, open: Option<File>) -> io::Result<File> {
    let create = || {
        let path = dir.join(PROBE_FILE);
        let file = File::update(&path, 0o600)?;
        rivven_disk::remove(&path).map(|()| file)
    };
    let file = open.map_or_else(create, Ok)?;
    file.write_all_at(&PROBE, 0)?;
    file.sync_data().map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;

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
