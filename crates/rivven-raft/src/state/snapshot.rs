//! Stores a node's snapshots, and receives new ones.

use std::{
    io::{self, Read, Write},
    path::PathBuf,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use rivven_raft_store::{SnapshotFile, SnapshotReceiver, SnapshotStore, SnapshotTransfer};
use rivven_types::internal::lock;

use crate::types::{SnapshotMeta, TypeConfig, codec::LogCodec};

/// Number of snapshots kept. The log is purged only up to the older one, so the node survives a damaged newest
/// snapshot.
const KEPT: usize = 2;

/// Largest snapshot held in memory by a node without a data directory.
const MAX_MEMORY_BYTES: u64 = 1 << 30;

/// Snapshots of a node. All methods may block on the disk.
#[derive(Clone, Debug)]
pub(crate) enum Snapshots {
    /// In memory: lost with the process.
    Memory(Arc<Mutex<Vec<(SnapshotMeta, Bytes)>>>),
    /// In the data directory.
    Files(SnapshotStore<TypeConfig, LogCodec>),
}

/// A single snapshot.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotData {
    Memory(Bytes),
    File(SnapshotFile<TypeConfig>),
}

/// The partially received snapshot. There is at most one, since there is one leader, and only the latest attempt
/// may write to it.
pub(crate) type ReceiveSlot = Arc<tokio::sync::Mutex<Option<PartialSnapshot>>>;

/// Received part of a snapshot.
#[derive(Debug)]
pub(crate) struct PartialSnapshot {
    pub(crate) transfer: SnapshotTransfer,
    /// Attempt that may append to it.
    pub(crate) attempt: Arc<()>,
    pub(crate) incoming: Incoming,
}

impl Snapshots {
    pub(crate) fn memory() -> Self {
        Self::Memory(Arc::default())
    }

    /// Writes a snapshot with `write` and stores it. `beside` keeps one of the same index in place of an older one.
    pub(crate) fn write(
        &self,
        meta: &SnapshotMeta,
        beside: bool,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotData> {
        match self {
            Self::Memory(kept) => {
                let mut bytes = Vec::new();
                write(&mut bytes)?;
                let bytes = Bytes::from(bytes);
                keep_in_memory(kept, meta, &bytes, beside);
                Ok(SnapshotData::Memory(bytes))
            }
            Self::Files(store) if beside => Ok(SnapshotData::File(store.write_beside(meta, write)?)),
            Self::Files(store) => Ok(SnapshotData::File(store.write(meta, write)?)),
        }
    }

    /// Stores a received snapshot, unless it is already stored.
    pub(crate) fn keep(&self, meta: &SnapshotMeta, data: &SnapshotData) -> io::Result<()> {
        match (self, data) {
            (Self::Memory(kept), SnapshotData::Memory(bytes)) => {
                keep_in_memory(kept, meta, bytes, false);
                Ok(())
            }
            (Self::Files(store), SnapshotData::File(file)) => Ok(store.keep(meta, file)?),
            (Self::Memory(_), SnapshotData::File(_)) | (Self::Files(_), SnapshotData::Memory(_)) => {
                Err(another_kind())
            }
        }
    }

    /// The newest snapshot.
    pub(crate) fn latest(&self) -> Option<(SnapshotMeta, SnapshotData)> {
        self.kept().into_iter().next()
    }

    /// Reads the file of the newest snapshot again. Returns the snapshot and the reason if it is no longer intact.
    pub(crate) fn damaged_latest(&self) -> Option<(SnapshotData, String)> {
        let Self::Files(store) = self else { return None };
        let file = store.latest()?;
        let error = SnapshotFile::<TypeConfig>::open::<LogCodec>(&file.path()).err()?;
        let error = io::Error::from(error);
        (!rivven_disk::is_out_of_descriptors(&error)).then(|| (SnapshotData::File(file), error.to_string()))
    }

    /// All stored snapshots, newest first.
    pub(crate) fn kept(&self) -> Vec<(SnapshotMeta, SnapshotData)> {
        match self {
            Self::Memory(kept) => {
                let kept = lock(kept);
                let newest_first = kept.iter().rev();
                newest_first
                    .map(|(meta, bytes)| (meta.clone(), SnapshotData::Memory(bytes.clone())))
                    .collect()
            }
            Self::Files(store) => {
                let kept = store.kept().into_iter();
                kept.map(|file| (file.meta().clone(), SnapshotData::File(file)))
                    .collect()
            }
        }
    }

    /// Stops using a snapshot that cannot be restored. Returns a description of what happened to it.
    pub(crate) fn set_aside(&self, data: &SnapshotData, reason: &str) -> io::Result<String> {
        match (self, data) {
            (Self::Files(store), SnapshotData::File(file)) => {
                let aside = store.set_aside(file, reason.to_owned())?;
                Ok(aside.map_or_else(
                    || "it is not kept".to_owned(),
                    |path| format!("it was set aside as {}", path.display()),
                ))
            }
            (Self::Memory(kept), SnapshotData::Memory(bytes)) => {
                lock(kept).retain(|(_, kept)| kept.as_ptr() != bytes.as_ptr());
                Ok("it was dropped".to_owned())
            }
            (Self::Memory(_), SnapshotData::File(_)) | (Self::Files(_), SnapshotData::Memory(_)) => {
                Err(another_kind())
            }
        }
    }

    /// Stops using a snapshot whose file is intact, without changing the file, and returns its path. `None` if it is
    /// damaged or in memory.
    pub(crate) fn skip_if_intact(&self, data: &SnapshotData) -> Option<PathBuf> {
        let (Self::Files(store), SnapshotData::File(file)) = (self, data) else {
            return None;
        };
        SnapshotFile::<TypeConfig>::open::<LogCodec>(&file.path()).ok()?;
        store.skip(file);
        Some(file.path())
    }

    /// Index up to which the log can be purged: that of the older of the two snapshots kept.
    pub(crate) fn purge_upto(&self) -> Option<u64> {
        match self {
            Self::Memory(kept) => {
                let kept = lock(kept);
                let older = kept.len().checked_sub(KEPT).and_then(|at| kept.get(at))?;
                older.0.last_log_id.map(|id| id.index)
            }
            Self::Files(store) => store.purge_bound(),
        }
    }

    /// Starts to receive a snapshot, or resumes an interrupted transfer.
    pub(crate) fn receive(&self, transfer: SnapshotTransfer) -> io::Result<Incoming> {
        let len = transfer.len;
        match self {
            Self::Memory(_) if len > MAX_MEMORY_BYTES => Err(io::Error::new(
                io::ErrorKind::OutOfMemory,
                format!("a snapshot of {len} bytes does not fit a node without a data directory"),
            )),
            // The buffer grows with the data that arrives, because the announced length may be wrong.
            Self::Memory(_) => Ok(Incoming::Memory {
                transfer,
                bytes: Vec::new(),
            }),
            Self::Files(store) => store
                .receive(transfer)
                .map(Incoming::File)
                .map_err(io::Error::other),
        }
    }
}

fn another_kind() -> io::Error {
    io::Error::other("the snapshot belongs to another kind of store")
}

fn keep_in_memory(
    kept: &Mutex<Vec<(SnapshotMeta, Bytes)>>,
    meta: &SnapshotMeta,
    bytes: &Bytes,
    beside: bool,
) {
    let mut kept = lock(kept);
    kept.retain(|(older, _)| older.last_log_id < meta.last_log_id || (beside && older == meta));
    kept.push((meta.clone(), bytes.clone()));
    let surplus = kept.len().saturating_sub(KEPT);
    kept.drain(..surplus);
}

impl SnapshotData {
    /// Returns whether this is the snapshot that `meta` describes, as far as the stored data can tell.
    pub(crate) fn is_of(&self, meta: &SnapshotMeta) -> bool {
        match self {
            Self::Memory(_) => true,
            Self::File(file) => file.meta() == meta,
        }
    }

    /// Number of bytes to transfer.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::File(file) => file.transfer().len,
        }
    }

    /// At most `len` bytes of the transferred data, from `offset` on.
    pub(crate) fn read_transfer(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        match self {
            Self::Memory(bytes) => {
                let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
                let end = start.saturating_add(len).min(bytes.len());
                Ok(bytes.slice(start..end))
            }
            Self::File(file) => file.read_transfer(offset, len).map(Bytes::from),
        }
    }

    /// Length and checksum, which identify the snapshot and let the receiver verify it.
    pub(crate) fn transfer(&self) -> SnapshotTransfer {
        match self {
            Self::Memory(bytes) => SnapshotTransfer {
                len: bytes.len() as u64,
                checksum: crc32c::crc32c(bytes),
            },
            Self::File(file) => file.transfer(),
        }
    }

    /// Reader of the encoded state. Each block is verified when it is read, and the whole at its end.
    pub(crate) fn content(&self) -> Box<dyn Read + Send> {
        match self {
            Self::Memory(bytes) => Box::new(io::Cursor::new(bytes.clone())),
            Self::File(file) => Box::new(file.content()),
        }
    }
}

/// Snapshot that is being received.
#[derive(Debug)]
pub(crate) enum Incoming {
    Memory {
        transfer: SnapshotTransfer,
        bytes: Vec<u8>,
    },
    File(SnapshotReceiver<TypeConfig, LogCodec>),
}

impl Incoming {
    pub(crate) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        match self {
            Self::Memory { bytes, .. } => {
                bytes.extend_from_slice(data);
                Ok(())
            }
            Self::File(file) => file.write(data).map_err(io::Error::other),
        }
    }

    /// Offset of the next byte expected.
    pub(crate) fn offset(&self) -> u64 {
        match self {
            Self::Memory { bytes, .. } => bytes.len() as u64,
            Self::File(file) => file.offset(),
        }
    }

    /// Completes the snapshot: syncs and verifies it, but does not store it yet.
    pub(crate) fn finish(self) -> io::Result<SnapshotData> {
        match self {
            Self::Memory { transfer, bytes } => {
                let data = SnapshotData::Memory(bytes.into());
                if data.transfer() == transfer {
                    return Ok(data);
                }
                Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a received snapshot differs from the one offered",
                ))
            }
            Self::File(file) => Ok(SnapshotData::File(file.finish()?)),
        }
    }
}
