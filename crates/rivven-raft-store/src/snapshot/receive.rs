//! [`SnapshotReceiver`]: incoming snapshot, whose transfer can be resumed after a restart.

use std::{
    fmt,
    io::{self, BufReader, Seek, SeekFrom, Write},
    marker::PhantomData,
    path::{Path, PathBuf},
};

use openraft::RaftTypeConfig;
use rivven_disk::File;
use rivven_types::ClusterId;

use super::{
    dir::{index_of, open_file},
    error::SnapshotError,
    file::{ReceivePermit, SnapshotFile, SnapshotTransfer},
    format::valid_prefix,
};
use crate::codec::EntryCodec;

/// Extension of an incompletely received snapshot.
const PARTIAL: &str = "partial";

impl SnapshotTransfer {
    fn file(self) -> String {
        let Self { len, checksum } = self;
        format!("{len:020}-{checksum:010}.{PARTIAL}")
    }

    fn is_partial(name: &str) -> bool {
        name.strip_suffix(PARTIAL).is_some_and(|stem| stem.ends_with('.'))
    }
}

/// Incoming snapshot.
///
/// If it is dropped before it is complete, the received data stays on disk, and
/// [`SnapshotStore::receive`](super::SnapshotStore::receive) of the same transfer resumes after the last complete
/// chunk, even in another process. Data is not synced during the transfer: a power cut costs at most the chunks that
/// had not reached the disk.
pub struct SnapshotReceiver<C: RaftTypeConfig, K: EntryCodec<C>> {
    path: PathBuf,
    file: File,
    transfer: SnapshotTransfer,
    received: u64,
    cluster: ClusterId,
    permit: ReceivePermit,
    codec: PhantomData<fn() -> (C, K)>,
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> SnapshotReceiver<C, K> {
    /// Resumes `transfer` from the data in `dir`, or starts it.
    pub(super) fn open(
        dir: &Path,
        transfer: SnapshotTransfer,
        cluster: ClusterId,
        permit: ReceivePermit,
    ) -> Result<Self, SnapshotError> {
        let path = dir.join(transfer.file());
        remove_partials(dir, |other| other != path)?;
        let opened = || -> io::Result<(File, u64)> {
            let mut file = File::update(&path, 0o600)?;
            let valid = valid_prefix::<C, K>(&mut BufReader::new(&file)).map_or(0, |(_, valid)| valid);
            // More data than the snapshot has: the data belongs to another one.
            let valid = if valid > transfer.len { 0 } else { valid };
            file.set_len(valid)?;
            // The process that received the data may have ended after a failed sync.
            if valid > 0
                && let Some(copy) = file.renew(&path)?
            {
                file = copy;
            }
            (&file).seek(SeekFrom::Start(valid))?;
            Ok((file, valid))
        };
        let (file, received) = opened().map_err(SnapshotError::at(&path))?;
        Ok(Self {
            path,
            file,
            transfer,
            received,
            cluster,
            permit,
            codec: PhantomData,
        })
    }

    /// Writes the next bytes of the snapshot.
    ///
    /// # Errors
    /// More bytes than announced: the data received before is kept. Disk I/O errors: all received data is removed,
    /// because a full disk needs the space.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let received = self.received.saturating_add(bytes.len() as u64);
        if received > self.transfer.len {
            let detail = format!("it has more than the {} bytes announced", self.transfer.len);
            return Err(self.damaged(detail));
        }
        if let Err(source) = (&self.file).write_all(bytes) {
            drop(rivven_disk::remove(&self.path));
            return Err(SnapshotError::at(&self.path)(source));
        }
        self.received = received;
        Ok(())
    }

    /// Offset of the next byte. Greater than 0 from the start if the transfer was resumed.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.received
    }

    /// Identity of the snapshot being received.
    #[must_use]
    pub const fn transfer(&self) -> SnapshotTransfer {
        self.transfer
    }

    /// Syncs and verifies the received snapshot. [`SnapshotStore::keep`](super::SnapshotStore::keep) then adds it to
    /// the store.
    ///
    /// # Errors
    /// Missing bytes: the received data is kept. In all other cases it is removed: damaged data, another snapshot than
    /// announced, a snapshot of another cluster or a newer release, or disk I/O errors.
    pub fn finish(self) -> Result<SnapshotFile<C>, SnapshotError> {
        if self.received != self.transfer.len {
            let detail = format!("only {} of {} bytes arrived", self.received, self.transfer.len);
            return Err(self.damaged(detail));
        }
        match self.verify() {
            Ok(snapshot) => {
                snapshot.mark_received(self.path, self.permit);
                Ok(snapshot)
            }
            Err(error) => {
                // After a failed sync, the data may be readable but not on the disk.
                drop(rivven_disk::remove(&self.path));
                Err(error)
            }
        }
    }

    fn verify(&self) -> Result<SnapshotFile<C>, SnapshotError> {
        self.file.sync().map_err(SnapshotError::at(&self.path))?;
        let snapshot = open_file::<C, K>(&self.path, self.cluster)?;
        if snapshot.transfer() == self.transfer {
            return Ok(snapshot);
        }
        Err(self.damaged("it is not the snapshot that was announced".into()))
    }

    fn damaged(&self, detail: String) -> SnapshotError {
        SnapshotError::Damaged {
            path: self.path.clone(),
            detail,
        }
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> fmt::Debug for SnapshotReceiver<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReceiver")
            .field("transfer", &self.transfer)
            .field("received", &self.received)
            .finish_non_exhaustive()
    }
}

/// Removes the data of incomplete transfers whose snapshot ends at or before entry `index`.
pub(super) fn remove_superseded<C: RaftTypeConfig, K: EntryCodec<C>>(dir: &Path, index: u64) {
    let removed = remove_partials(dir, |path| {
        let header = File::open(path)
            .ok()
            .and_then(|file| valid_prefix::<C, K>(&mut BufReader::new(&file)));
        header.is_none_or(|(header, _)| index_of::<C>(&header.meta) <= index)
    });
    if let Err(error) = removed {
        // Costs disk space only; the next transfer removes it.
        tracing::warn!(%error, "the data of an interrupted snapshot transfer could not be removed");
    }
}

fn remove_partials(dir: &Path, obsolete: impl Fn(&Path) -> bool) -> Result<(), SnapshotError> {
    for name in rivven_disk::names(dir).map_err(SnapshotError::at(dir))? {
        let path = dir.join(&name);
        if SnapshotTransfer::is_partial(&name) && obsolete(&path) {
            rivven_disk::remove(&path).map_err(SnapshotError::at(&path))?;
        }
    }
    Ok(())
}
