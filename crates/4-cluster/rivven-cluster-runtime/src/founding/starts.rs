//! [`Starts`]: detects that the data directory is an *old copy*. That means that the node has been started again since
//! the copy was made. Such a copy lacks later votes and acknowledged entries.
//!
//! The *boot epoch* of a node rises each time the node starts. The node writes the new epoch to its data directory
//! first, and only then registers the epoch in the partition map. So if the cluster knows a higher epoch than the
//! directory has recorded, the directory must be an old copy.
//!
//! A node that runs on an old copy never registers. The epoch recorded in its directory therefore stays too low,
//! however often the node is restarted.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rivven_transport::{LocalIdentity, Sha256, TaskGroup};
use rivven_types::{BootEpoch, InstanceId, NodeId, internal::lock};

use crate::{Problem, ProblemKind};

/// Name of the file in the data directory.
const FILE: &str = "starts";

/// Length of the file in bytes: three numbers and a SHA-256.
const FILE_BYTES: u64 = 3 * 8 + 32;

/// Content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    /// Boot epoch of the process that wrote the file.
    written_by: u64,
    /// Highest boot epoch that the node may have registered while it ran on this data directory. If the cluster knows a
    /// higher epoch, the directory is an outdated copy.
    registered: u64,
    /// Boot epoch that has proved this data directory to be an outdated copy, or 0 if there is no such proof. The
    /// cluster has registered this epoch for the node, but this directory knows only the lower epoch in `registered`.
    superseded_by: u64,
}

impl Record {
    /// Creates the record for a process that starts with the boot epoch `epoch`.
    ///
    /// `found` is the record that was read from the file. It is used only if it was written in epoch `epoch - 1`. An
    /// older record may be out of date: the node may have run an earlier release since then, and earlier releases do
    /// not update the file.
    fn of_start(epoch: u64, found: Option<Self>) -> Self {
        let previous = epoch.saturating_sub(1);
        let found = found.filter(|found| found.written_by == previous);
        Self {
            written_by: epoch,
            registered: found.map_or(previous, |found| found.registered),
            superseded_by: found.map_or(0, |found| found.superseded_by),
        }
    }

    fn encode(self, instance: InstanceId) -> Vec<u8> {
        let numbers = [self.written_by, self.registered, self.superseded_by].map(u64::to_le_bytes);
        let mut digest = Sha256::default();
        digest.update(&instance.to_bytes());
        digest.update(numbers.as_flattened());
        [numbers.as_flattened(), &digest.finish()].concat()
    }

    /// Decodes the file. Returns `None` if the file is damaged, or belongs to another data directory.
    fn decode(bytes: &[u8], instance: InstanceId) -> Option<Self> {
        let (written_by, rest) = bytes.split_first_chunk()?;
        let (registered, rest) = rest.split_first_chunk()?;
        let record = Self {
            written_by: u64::from_le_bytes(*written_by),
            registered: u64::from_le_bytes(*registered),
            superseded_by: u64::from_le_bytes(*rest.first_chunk()?),
        };
        (record.encode(instance) == bytes).then_some(record)
    }
}

/// Detects that the data directory is an outdated copy. For that, it tracks the highest boot epoch that the node may
/// have registered with the cluster while running on this directory.
#[derive(Debug)]
pub struct Starts {
    dir: PathBuf,
    local: LocalIdentity,
    tasks: TaskGroup,
    record: Mutex<Record>,
    /// Content of the file. Locked during a write.
    stored: Mutex<Record>,
}

impl Starts {
    /// Reads the record that the previous process left in `dir`, and replaces it with the record of this process.
    /// Blocks on disk I/O.
    pub fn open(dir: &Path, local: LocalIdentity, tasks: TaskGroup) -> Arc<Self> {
        let bytes = rivven_disk::read(&dir.join(FILE), FILE_BYTES).unwrap_or_default();
        let record = Record::of_start(local.boot_epoch.0, Record::decode(&bytes, local.instance));
        // Ignore a write error, because it cannot cause a false alarm. At the next start, the node sees that the file
        // was not updated, disregards the file, and assumes that the data directory is up to date.
        drop(rivven_disk::replace(
            &dir.join(FILE),
            &record.encode(local.instance),
            0o600,
        ));
        Arc::new(Self {
            dir: dir.to_owned(),
            local,
            tasks,
            record: Mutex::new(record),
            stored: Mutex::new(record),
        })
    }

    /// Returns `true` if the data directory is an outdated copy.
    ///
    /// `stored` holds the boot epoch that the cluster has registered for this node, according to some member. If this
    /// directory has recorded only lower epochs, the node must have run again since the directory was copied.
    pub(crate) fn compare(self: &Arc<Self>, stored: Option<(InstanceId, BootEpoch)>) -> bool {
        let mut record = lock(&self.record);
        if let Some((instance, BootEpoch(epoch))) = stored
            && instance == self.local.instance
            && epoch > record.registered
            && record.superseded_by == 0
        {
            record.superseded_by = epoch;
            let node_id = self.local.node;
            tracing::error!(
                node_id,
                epoch,
                "the data directory is an old copy; the node takes no part"
            );
            let this = Arc::clone(self);
            self.tasks.spawn(async move { this.store().await });
        }
        record.superseded_by > 0
    }

    /// Whether [`Self::record`] has stored the boot epoch of this process. Always `false` if the data directory is an
    /// outdated copy.
    pub(crate) fn is_recorded(&self) -> bool {
        let is_stored = self
            .stored
            .try_lock()
            .is_ok_and(|stored| stored.registered == self.local.boot_epoch.0);
        is_stored && !self.is_old_copy()
    }

    /// Durably stores the boot epoch of this process, before the node registers that epoch in the partition map.
    /// Returns `false` if the data directory is an outdated copy or the write has failed. The node must then not
    /// register.
    pub(crate) async fn record(self: &Arc<Self>) -> bool {
        {
            let mut record = lock(&self.record);
            if record.superseded_by > 0 {
                return false;
            }
            record.registered = self.local.boot_epoch.0;
        }
        self.store().await
    }

    /// Whether this process or an earlier process has found that the data directory is an outdated copy.
    pub fn is_old_copy(&self) -> bool {
        lock(&self.record).superseded_by > 0
    }

    /// If the data directory is an outdated copy, returns a message with the cause and the remedy. The message has no
    /// subject, so the caller must put the name of the node in front of it.
    pub(crate) fn cause(&self) -> Option<String> {
        let known = Some(lock(&self.record).superseded_by).filter(|known| *known > 0)?;
        Some(format!(
            "runs on an old copy of its data directory, from before its start {known}, and takes no part because it has \
             forgotten votes and writes; {}",
            Self::remedy(self.local.node)
        ))
    }

    /// Text that tells the operator what to do if `node` runs on an outdated copy of its data directory.
    pub fn remedy(node: NodeId) -> String {
        format!(
            "start it with the newest copy, and restart the other nodes one by one if they refuse that; or stop \
             it, run `rivven-node reset --data-dir DIR`, which keeps its records, start it, and run \
             `rivven-node member replace {node}`"
        )
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        let message = format!("node {} {}", self.local.node, self.cause()?);
        Some(Problem::new(ProblemKind::Superseded, message))
    }

    /// Writes the record to its file. Returns `true` if the file was written or removed.
    ///
    /// If the write fails, the stale file is removed. The exception is a data directory that is known to be an outdated
    /// copy: without the file, the directory would count as up to date at the next start.
    async fn store(self: &Arc<Self>) -> bool {
        let this = Arc::clone(self);
        let write = move || {
            let mut stored = lock(&this.stored);
            let record = *lock(&this.record);
            let written =
                rivven_disk::replace(&this.dir.join(FILE), &record.encode(this.local.instance), 0o600);
            // If the write fails, for example on a full disk, remove the file, because it still holds the previous boot
            // epoch. After a restart, the node would find a higher epoch registered in the cluster than in the file. It
            // would wrongly conclude that its data directory is an outdated copy.
            let is_done = written.is_ok() || (record.superseded_by == 0 && reset(&this.dir).is_ok());
            if is_done {
                *stored = record;
            }
            is_done
        };
        self.tasks.blocking(write).await.unwrap_or(false)
    }
}

/// Removes the file with the recorded boot epochs. At its next start, the node then assumes that the directory is up to
/// date.
pub(crate) fn reset(dir: &Path) -> io::Result<()> {
    rivven_disk::remove(&dir.join(FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: Record = Record {
        written_by: 7,
        registered: 2,
        superseded_by: 5,
    };

    #[test]
    fn a_record_counts_only_if_the_previous_start_wrote_it() {
        let kept = |epoch, found| {
            let record = Record::of_start(epoch, found);
            (record.registered, record.superseded_by)
        };
        assert_eq!(kept(8, Some(RECORD)), (2, 5));
        assert_eq!(kept(9, Some(RECORD)), (8, 0));
        assert_eq!(kept(8, None), (7, 0));
    }

    #[test]
    fn a_damaged_or_foreign_record_is_not_believed() {
        let instance = InstanceId::from_bytes([1; 16]);
        let bytes = RECORD.encode(instance);
        assert_eq!(bytes.len() as u64, FILE_BYTES);
        assert_eq!(Record::decode(&bytes, instance), Some(RECORD));
        assert_eq!(Record::decode(&bytes, InstanceId::from_bytes([2; 16])), None);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Record::decode(&damaged, instance), None);
            assert_eq!(Record::decode(&bytes[..at], instance), None);
        }
    }
}
