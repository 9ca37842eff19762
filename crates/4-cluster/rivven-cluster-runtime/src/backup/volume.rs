//! [`BackupVolume`]: keeps a backup off the disk that lies below the mount point of an absent volume.
//!
//! The cluster remembers each mount point that a writer has saved below, in a key of its own. A backup is refused if one of
//! these is on its path, and is an ordinary directory. Another disk at the same mount point is accepted.
//!
//! Mount points are told by their device. The table of mounts would mislead, because a service manager binds each writable
//! directory of a service, whether its volume is mounted or not.

use std::path::{Path, PathBuf};

use rivven_cluster_client::{KeyRange, Kv, ReadError};
use rivven_raft::Consistency;
use rivven_types::{
    NodeId, codes, explain,
    internal::{ShellCommand, SplitMix64},
};

const PREFIX: &str = "rivven/backups/volumes/";

/// Number of volumes that the cluster remembers of commands, which may run on a new machine each time.
const MAX_JOB_VOLUMES: usize = 256;

/// File that tells machines apart, since each has its own mounts.
const MACHINE_ID: &str = "/etc/machine-id";

/// Reason why a backup is not written to its directory. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VolumeError {
    /// Earlier backups went to a volume that is not mounted.
    Absent {
        /// Place of the volume.
        mount_point: PathBuf,
        /// Key in which the cluster remembers it.
        key: String,
    },
    /// The cluster has not told which volumes it remembers. Retry once it has a leader.
    #[error(transparent)]
    Unknown(#[from] ReadError),
}

explain! {
    impl VolumeError -> &str {
        Self::Absent { mount_point, key } => BACKUP_VOLUME_ABSENT(
                "no volume is mounted at {}, where earlier backups went to one",
                mount_point.display(),
            )
            remedy(
                "mount it. If it is gone for good, run `{}`",
                ShellCommand::new("rivven-node kv delete").operand(key),
            ),
        Self::Unknown(error) => from(error),
    }
}

/// Volume on which a directory of backups lies.
#[derive(Clone, Debug)]
pub struct BackupVolume {
    /// Node whose schedule makes the backups; `None` for a command.
    node: Option<NodeId>,
    machine: Vec<u8>,
    /// `None` for the root, and where mount points are unknown.
    mount_point: Option<PathBuf>,
    /// The directory and its ancestors below the mount point.
    unmounted: Vec<PathBuf>,
}

impl BackupVolume {
    /// Finds the volume of `dir`, which need not exist, for the schedule of `node` or for a command. Blocks.
    #[must_use]
    pub fn of(dir: &Path, node: Option<NodeId>) -> Self {
        let dir = resolved(dir);
        let mut volume = Self {
            node,
            machine: std::fs::read(MACHINE_ID).unwrap_or_default(),
            mount_point: None,
            unmounted: Vec::new(),
        };
        for (path, parent) in dir.ancestors().zip(dir.ancestors().skip(1)) {
            if device(path).is_some_and(|own| Some(own) != device(parent)) {
                volume.mount_point = Some(path.to_owned());
                break;
            }
            volume.unmounted.push(path.to_owned());
        }
        volume
    }

    /// Key and value with which the cluster remembers this volume; `None` if it cannot be absent.
    #[must_use]
    pub fn entry(&self) -> Option<(String, String)> {
        let mount_point = self.mount_point.as_ref()?;
        Some((self.key(mount_point), mount_point.display().to_string()))
    }

    /// Keys that the cluster must not have, each with the error to return if it does.
    #[must_use]
    pub fn forbidden_keys(&self) -> Vec<(String, VolumeError)> {
        let absent = |path: &PathBuf| {
            let error = VolumeError::Absent {
                mount_point: path.clone(),
                key: self.key(path),
            };
            (self.key(path), error)
        };
        self.unmounted.iter().map(absent).collect()
    }

    /// Checks that no volume of earlier backups is absent, and lets the cluster remember this one.
    ///
    /// # Errors
    /// [`VolumeError`] names the cause.
    pub async fn check(&self, kv: &Kv) -> Result<(), VolumeError> {
        for (key, error) in self.forbidden_keys() {
            if is_stored(kv, &key).await? {
                return Err(error);
            }
        }
        if let Some((key, value)) = self.entry()
            && !is_stored(kv, &key).await?
        {
            forget_oldest_job(kv).await;
            if let Err(error) = kv.put(key, value).await {
                // A cluster that takes no writes needs its backup most. The next run repeats this.
                tracing::warn!(%error, "the cluster has not learned of the volume of this backup");
            }
        }
        Ok(())
    }

    fn key(&self, mount_point: &Path) -> String {
        let bytes = self
            .machine
            .iter()
            .chain(mount_point.as_os_str().as_encoded_bytes());
        let hash = bytes.fold(0, |hash, byte| SplitMix64::mix(hash ^ u64::from(*byte)));
        match self.node {
            Some(node) => format!("{PREFIX}node-{node}-{hash:016x}"),
            None => format!("{PREFIX}job-{hash:016x}"),
        }
    }
}

/// Makes room for one more volume of a command. The next new volume repeats a failure.
async fn forget_oldest_job(kv: &Kv) {
    let prefix = format!("{PREFIX}job-");
    let range = KeyRange::prefix(&prefix);
    let Ok(page) = kv
        .page(&range, None, MAX_JOB_VOLUMES, Consistency::Linearizable)
        .await
    else {
        return;
    };
    let oldest = page.entries.iter().min_by_key(|(_, entry)| entry.mod_revision);
    if let Some((key, _)) = oldest.filter(|_| page.entries.len() >= MAX_JOB_VOLUMES) {
        drop(kv.delete(key.as_str()).await);
    }
}

async fn is_stored(kv: &Kv, key: &str) -> Result<bool, ReadError> {
    match kv.get(key, Consistency::Linearizable).await {
        // A client with few keys has not stored any of these.
        Err(error) if error.code() == codes::QUERY_REFUSED => Ok(false),
        entry => entry.map(|entry| entry.is_some()),
    }
}

/// Absolute form of `dir`, without symbolic links in the part that exists.
fn resolved(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let resolve = |part: &Path| Some(part.canonicalize().ok()?.join(dir.strip_prefix(part).ok()?));
    let found = dir.ancestors().find_map(resolve);
    found.as_ref().unwrap_or(&dir).components().collect()
}

cfg_select! {
    unix => {
        fn device(path: &Path) -> Option<u64> {
            Some(std::os::unix::fs::MetadataExt::dev(&path.metadata().ok()?))
        }
    }
    _ => {
        /// A write to an absent drive fails by itself.
        const fn device(_: &Path) -> Option<u64> {
            None
        }
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    fn forbidden(dir: &Path) -> Vec<String> {
        let keys = BackupVolume::of(dir, None).forbidden_keys();
        keys.into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn a_mounted_volume_is_remembered_and_not_forbidden() {
        let dir = Path::new("/proc/backups/monday");
        let (key, mount_point) = BackupVolume::of(dir, None).entry().unwrap();
        assert_eq!(mount_point, "/proc");
        assert!(!forbidden(dir).contains(&key));
        assert_ne!(BackupVolume::of(dir, Some(1)).entry().unwrap().0, key);
    }

    #[test]
    fn each_path_through_an_empty_mount_point_is_forbidden() {
        let home = tempfile::tempdir().unwrap();
        let mount_point = home.path().canonicalize().unwrap().join("volume");
        let key = BackupVolume::of(&mount_point, None).key(&mount_point);
        assert!(forbidden(&mount_point).contains(&key));
        std::fs::create_dir(&mount_point).unwrap();
        std::os::unix::fs::symlink(&mount_point, home.path().join("link")).unwrap();
        for path in ["volume", "volume/", "volume/monday/keys", "link", "link/monday"] {
            assert!(forbidden(&home.path().join(path)).contains(&key), "{path}");
        }
        assert!(!forbidden(&home.path().join("other")).contains(&key));
    }
}
