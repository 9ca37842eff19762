//! Tries whether the backup directory of a node supports what backups need.

use std::{io, path::Path, sync::Arc, time::Duration};

use rivven_cluster_runtime::BackupRun;
use rivven_disk::File;
use rivven_transport::TaskGroup;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::{sync::Semaphore, time::timeout};

/// Time limit of the whole trial.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Result of the trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BackupDir {
    pub(super) path: String,
    /// Step that has failed, with its error.
    pub(super) failure: Option<String>,
    /// `None` if the volume does not report its size.
    pub(super) free_bytes: Option<u64>,
}

/// Runs one trial at a time, so that a volume that hangs blocks only one thread.
#[derive(Debug)]
pub(super) struct Trial(Arc<Semaphore>);

impl Default for Trial {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl Trial {
    pub(super) async fn run(&self, dir: &Path, node: NodeId, tasks: &TaskGroup) -> BackupDir {
        let path = dir.to_owned();
        let tried = async {
            let permit = Arc::clone(&self.0).acquire_owned().await.ok()?;
            let work = move || {
                let _permit = permit;
                (try_files(&path, node).err(), BackupRun::free_bytes_in(&path))
            };
            tasks.blocking(work).await.ok()
        };
        let tried = timeout(TIMEOUT, tried).await.ok().flatten();
        let (failure, free_bytes) =
            tried.unwrap_or_else(|| (Some(format!("it does not answer within {TIMEOUT:?}")), None));
        BackupDir {
            path: dir.display().to_string(),
            failure,
            free_bytes,
        }
    }
}

/// Does to a small file what backups do to theirs.
fn try_files(dir: &Path, node: NodeId) -> Result<(), String> {
    let first = dir.join(format!("doctor-{node}.tmp"));
    let second = dir.join(format!("doctor-{node}-renamed.tmp"));
    let cannot = |step: &'static str| move |error: io::Error| format!("it cannot {step}: {error}");
    let steps = || {
        rivven_disk::remove(&first).map_err(cannot("delete a file"))?;
        let file = File::create_new(&first, 0o600).map_err(cannot("create a file"))?;
        file.write_all_at(b"one", 0).map_err(cannot("write"))?;
        file.sync().map_err(cannot("sync a file"))?;
        drop(file);
        let file = File::change(&first).map_err(cannot("open a file for appending"))?;
        file.write_all_at(b"two", 3).map_err(cannot("append to a file"))?;
        file.try_lock(false)
            .map_err(io::Error::from)
            .map_err(cannot("lock a file"))?;
        drop(file);
        rivven_disk::rename(&first, &second).map_err(cannot("rename a file"))?;
        rivven_disk::sync_dir(dir).map_err(cannot("sync the directory"))?;
        match rivven_disk::read(&second, 16).map_err(cannot("read a file"))? == b"onetwo" {
            true => rivven_disk::remove(&second).map_err(cannot("delete a file")),
            false => Err("it returns other bytes than were written".to_owned()),
        }
    };
    // The error of the step is the one to report.
    steps().inspect_err(|_| drop([&first, &second].map(|file| rivven_disk::remove(file))))
}
