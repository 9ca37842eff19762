//! [`FreeSpace`]: whether the disk has room for commands, beyond the space that is reserved for the cluster's own log.
//!
//! A command never waits for a measurement of the free space. It uses the last result, and starts the next measurement
//! in the background.
//!
//! Commands are refused once only the reserve is left. An image (a full copy of a state) may still use half of the
//! reserve, because a state can shorten its log only after it has written a new image.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{disk, raft::storage::DiskReserve, transport::TaskGroup};
use rivven_types::internal::lock;
use tokio::time::sleep;

/// Interval between measurements of the free space, while commands arrive or the disk has no room.
const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct FreeSpace {
    data_dir: PathBuf,
    reserve: DiskReserve,
    is_simulated: bool,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    is_measuring: bool,
    /// Error message with the cause and the remedy. Set while the disk has no room for commands.
    shortage: Option<String>,
}

impl FreeSpace {
    pub(super) fn new(data_dir: &Path, reserve: DiskReserve) -> Arc<Self> {
        Arc::new(Self {
            data_dir: data_dir.to_path_buf(),
            reserve,
            is_simulated: disk::is_simulated(data_dir),
            known: Mutex::default(),
        })
    }

    /// Returns an error message if commands must be refused for lack of disk space. The message names the cause and the
    /// remedy.
    pub(crate) fn shortage(self: &Arc<Self>, tasks: &TaskGroup) -> Option<String> {
        // A simulated disk without a size limit is never full, so do not start the task that measures its free space.
        if self.is_simulated && disk::space(&self.data_dir).is_err() {
            return None;
        }
        let mut known = lock(&self.known);
        if !known.is_measuring {
            known.is_measuring = true;
            tasks.spawn_essential(
                "state-free-space",
                Arc::clone(self).measure_until_there_is_room(tasks.clone()),
            );
        }
        known.shortage.clone()
    }

    /// Checks that the disk has room for an image (a full copy of a state) of size `bytes`. Some disk space is reserved
    /// for the cluster's log, and at least half of that reserve must stay free. The error names the cause and the
    /// remedy. Blocks.
    pub(crate) fn check_image(&self, bytes: u64) -> Result<(), String> {
        let reserve = self.reserve.bytes_at(&self.data_dir);
        match disk::space(&self.data_dir) {
            Ok(space) if space.free < bytes.saturating_add(reserve / 2) => Err(
                "the image would take the space that the log of the cluster needs; enlarge the volume, or remove records \
                 or other files from it"
                    .to_owned(),
            ),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn measure_until_there_is_room(self: Arc<Self>, tasks: TaskGroup) {
        loop {
            let this = Arc::clone(&self);
            let shortage = tasks
                .blocking(move || measure(&this.data_dir, &this.reserve))
                .await
                .ok()
                .flatten();
            lock(&self.known).shortage = shortage;
            sleep(INTERVAL).await;
            let mut known = lock(&self.known);
            known.is_measuring = known.shortage.is_some();
            if !known.is_measuring {
                return;
            }
        }
    }
}

/// Measures the free disk space. If less is free than `reserve` demands, returns an error message with the cause and
/// the remedy. Blocks.
fn measure(data_dir: &Path, reserve: &DiskReserve) -> Option<String> {
    let reserve = reserve.bytes_at(data_dir);
    let free = disk::space(data_dir).ok()?.free;
    (free < reserve).then(|| {
        format!(
            "the disk of this node has {} MiB free, and the log of the cluster needs a reserve of {} MiB; enlarge the \
             volume, or remove records or other files from it",
            free >> 20,
            reserve >> 20
        )
    })
}
