//! [`Starts`]: detects that the data directory is an *old copy*: a copy that was made before a later start of the node.
//! Such a copy has forgotten votes and acknowledged entries.
//!
//! Each start of a node has a higher number, the boot epoch. The node writes that epoch to its data directory first,
//! and only then registers it in the partition map. If the cluster knows a higher epoch than the directory has
//! recorded, the directory must therefore be an old copy.
//!
//! An old copy never registers. Its recorded epoch therefore stays too low, however often the node is restarted.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rivven_transport::{LocalIdentity, Sha256, TaskGroup};
use rivven_transport_rpc::internal::lock;
use rivven_types::{BootEpoch, InstanceId, NodeId};

use crate::{Problem, ProblemKind};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::founding::starts";

/// Name of the file in the data directory.
const FILE: &str = "starts";

/// Length of the file in bytes: three numbers and a SHA-256.
const FILE_BYTES: u64 = 3 * 8 + 32;

/// Parts of the error text with which a handshake fails if a node presents a lower boot epoch than before. The
/// transport reports this failure only as text.
const ROLLED_BACK: &str = "its disk was rolled back";
const BY_PEER: &str = "refused this node";

/// Content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    /// Boot epoch of the start that wrote the file.
    written_by: u64,
    /// Highest boot epoch that this copy of the directory may have registered.
    registered: u64,
    /// Boot epoch that proves this directory to be an old copy: the cluster has registered it, and it exceeds
    /// `registered`. 0 if no such epoch is known.
    superseded_by: u64,
}

impl Record {
    /// Creates the record for the start with the boot epoch `epoch`.
    ///
    /// The record `found` in the file is used only if the directly preceding start wrote it. Otherwise an earlier
    /// release may have run in between, and earlier releases register without updating the file.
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

/// Tracks the highest boot epoch (start number) that this data directory may have registered with the cluster. Uses it
/// to detect that the directory is an outdated copy.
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
    /// Reads the record of the previous start from `dir`, and writes the record for this start. Blocks on disk I/O.
    pub fn open(dir: &Path, local: LocalIdentity, tasks: TaskGroup) -> Arc<Self> {
        let bytes = rivven_disk::read(&dir.join(FILE), FILE_BYTES).unwrap_or_default();
        let record = Record::of_start(local.boot_epoch.0, Record::decode(&bytes, local.instance));
        // A write error can be ignored. The next start then finds no record of this start, and trusts the directory.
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

    /// Checks whether the data directory is an outdated copy, and returns `true` if so. `stored` is the start of this
    /// node that a member has in its partition map. The directory is outdated if that start is later than any start
    /// that the directory has registered.
    pub(crate) fn compare(self: &Arc<Self>, stored: Option<(InstanceId, BootEpoch)>) -> bool {
        let mut record = lock(&self.record);
        if let Some((instance, BootEpoch(epoch))) = stored
            && instance == self.local.instance
            && epoch > record.registered
            && record.superseded_by == 0
        {
            record.superseded_by = epoch;
            let node_id = self.local.node;
            tracing::error!(target: LOG_TARGET, node_id, epoch, "the data directory is an old copy; the node takes no part");
            let this = Arc::clone(self);
            self.tasks.spawn(async move { this.store().await });
        }
        record.superseded_by > 0
    }

    /// Whether this start has been recorded by [`Self::record`].
    pub(crate) fn is_recorded(&self) -> bool {
        let is_stored = self
            .stored
            .try_lock()
            .is_ok_and(|stored| stored.registered == self.local.boot_epoch.0);
        is_stored && !self.is_old_copy()
    }

    /// Durably records that this start of the node may register in the partition map. Returns `false` if the node must
    /// not register, because its data directory is an old copy or the write has failed.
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

    /// Whether the data directory was found to be an outdated copy, since this start of the node or during an earlier
    /// run.
    pub fn is_old_copy(&self) -> bool {
        lock(&self.record).superseded_by > 0
    }

    /// If the data directory is an old copy, returns a text with the cause and the remedy. The text continues a
    /// sentence that begins with the name of the node.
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

    /// Whether the connection error `cause` says that the peer has refused this node, because the peer has already seen
    /// this node with a higher boot epoch.
    pub(crate) fn is_refused_by_peer(cause: &str) -> bool {
        cause.contains(ROLLED_BACK) && cause.contains(BY_PEER)
    }

    /// Whether the connection error `cause` says that this node has refused the peer, because this node has already
    /// seen the peer with a higher boot epoch.
    pub fn refuses_peer(cause: &str) -> bool {
        cause.contains(ROLLED_BACK) && !cause.contains(BY_PEER)
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        let message = format!("node {} {}", self.local.node, self.cause()?);
        Some(Problem::new(ProblemKind::Superseded, message))
    }

    /// Writes the record to its file. Returns `true` if no outdated record remains on disk, because the file was either
    /// written or removed.
    async fn store(self: &Arc<Self>) -> bool {
        let this = Arc::clone(self);
        let write = move || {
            let mut stored = lock(&this.stored);
            let record = *lock(&this.record);
            let written =
                rivven_disk::replace(&this.dir.join(FILE), &record.encode(this.local.instance), 0o600);
            // If the write fails, as on a full disk, remove the file. With an outdated file, the next start would
            // mistake the directory for an old copy.
            let is_done = written.is_ok() || (record.superseded_by == 0 && reset(&this.dir).is_ok());
            if is_done {
                *stored = record;
            }
            is_done
        };
        self.tasks.blocking(write).await.unwrap_or(false)
    }
}

/// Removes the record, so that the next start trusts the directory.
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
