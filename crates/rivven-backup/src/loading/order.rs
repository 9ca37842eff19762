//! [`LoadOrder`]: the records that a restored node has yet to load.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rivven_cluster::{
    disk,
    identity::{CA_FILE, OLD_CA_FILE},
};
use serde::{Deserialize, Serialize};

use crate::error::ArchiveError;

/// Directory in the data directory with the order, the authority of the backup, and perhaps a copy of its records.
pub const LOAD_DIR: &str = "loading";

/// Lock that is held by the node or command that loads records into a restored cluster.
pub const LOAD_LOCK: &str = "rivven-restore";

/// Key with [`LoadOrder::restored_ms`], once the node has begun to load records.
pub const LOAD_KEY: &str = "rivven/restore/loaded-by-node";

/// Key with [`LoadOrder::restored_ms`], once a command has restored topics. An open topic that the node was to create is
/// then taken for the work of that command.
pub const COMMAND_KEY: &str = "rivven/restore/loaded-by-command";

const ORDER_FILE: &str = "order.json";
const COPY_DIR: &str = "records";

/// Maximum size of the file of an order.
const MAX_ORDER_BYTES: u64 = 256 << 20;

/// Task that `rivven-node backup restore` leaves to the restored node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadOrder {
    /// Time of the restore, as the cluster has recorded it.
    pub restored_ms: u64,
    /// Directory of the backups as an operator names it, for advice.
    pub origin: String,
    /// Directory of the records; `None` if [`Self::copy_records`] has copied it.
    pub dir: Option<PathBuf>,
    /// Time from which on records are left out.
    pub until_ms: Option<u64>,
    /// Whether the signature goes unchecked.
    pub accepts_any_signer: bool,
    /// Whether a damaged backup is loaded.
    pub accepts_loss: bool,
    /// Whether a topic id means the same topic in the records and in the restored keys.
    pub is_same_history: bool,
    /// Whether the saved offsets of groups are loaded.
    pub has_groups: bool,
    /// Settings that replace those of each topic.
    pub settings: Vec<(String, Option<String>)>,
    /// Topics that are not loaded yet.
    pub topics: Vec<OrderedTopic>,
}

/// Topic of a [`LoadOrder`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OrderedTopic {
    /// Name of the topic.
    pub name: String,
    /// Whether the topic is younger than the restored keys, and must still be created.
    pub is_new: bool,
    /// Replication factor that the topic was saved with.
    pub replicas: u16,
    /// Records to load.
    pub records: OrderedSource,
}

/// Records of an [`OrderedTopic`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OrderedSource {
    /// Version of the topic in the directory.
    Saved {
        /// Result of [`RestoreTarget::source`](crate::RestoreTarget::source).
        source: String,
        /// Number of saved partitions.
        partitions: usize,
    },
    /// The operator must choose or mend the backup.
    Refused {
        /// Reason.
        cause: String,
    },
}

/// All methods block, and take the directory [`LOAD_DIR`].
impl LoadOrder {
    /// Reads the order; `None` if there is none.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, ArchiveError> {
        let path = dir.join(ORDER_FILE);
        let bytes = match disk::read(&path, MAX_ORDER_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(ArchiveError::io(&path))?,
        };
        serde_json::from_slice(&bytes).map_err(|error| ArchiveError::damaged(&path, error.to_string()))
    }

    /// Writes the order durably.
    ///
    /// # Errors
    /// The disk fails.
    pub fn write(&self, dir: &Path) -> Result<(), ArchiveError> {
        let path = dir.join(ORDER_FILE);
        let bytes = serde_json::to_vec(self).map_err(io::Error::other);
        let written = bytes.and_then(|bytes| disk::replace(&path, &bytes, 0o600));
        written.map_err(ArchiveError::io(&path))
    }

    /// Keeps the authorities at `ca`, a file or its directory, so that the node checks the same signatures as the command.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn copy_authorities(ca: &Path, dir: &Path) -> Result<(), ArchiveError> {
        let current = if ca.is_dir() {
            ca.join(CA_FILE)
        } else {
            ca.to_owned()
        };
        let old = current.with_file_name(OLD_CA_FILE);
        copy_file(&current, &dir.join(CA_FILE))?;
        if old.exists() {
            copy_file(&old, &dir.join(OLD_CA_FILE))?;
        }
        Ok(())
    }

    /// Copies a directory of records durably.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn copy_records(records: &Path, dir: &Path) -> Result<(), ArchiveError> {
        copy_dir(records, &dir.join(COPY_DIR))
    }

    /// Directory from which the records are read.
    pub(crate) fn records_dir(&self, dir: &Path) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| dir.join(COPY_DIR))
    }

    /// Removes the order, and then the rest.
    pub(crate) fn remove(dir: &Path) -> Result<(), ArchiveError> {
        let removed = disk::remove(&dir.join(ORDER_FILE))
            .and_then(|()| disk::sync_dir(dir))
            .and_then(|()| fs::remove_dir_all(dir));
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(ArchiveError::io(dir)),
        }
    }
}

/// Leaves out links and devices, which a backup does not have.
fn copy_dir(from: &Path, to: &Path) -> Result<(), ArchiveError> {
    disk::create_dir(to).map_err(ArchiveError::io(to))?;
    for entry in fs::read_dir(from).map_err(ArchiveError::io(from))? {
        let entry = entry.map_err(ArchiveError::io(from))?;
        let kind = entry.file_type().map_err(ArchiveError::io(from))?;
        let target = to.join(entry.file_name());
        if kind.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else if kind.is_file() {
            copy_file(&entry.path(), &target)?;
        }
    }
    disk::sync_dir(to).map_err(ArchiveError::io(to))
}

fn copy_file(from: &Path, to: &Path) -> Result<(), ArchiveError> {
    let mut source = fs::File::open(from).map_err(ArchiveError::io(from))?;
    let copied = fs::File::create(to).and_then(|mut copy| {
        io::copy(&mut source, &mut copy)?;
        copy.sync_all()
    });
    copied.map_err(ArchiveError::io(to))
}
