//! Opens a log in a storage backend of the user. The released API names the trait of redb 4 for it.

use std::{io, ops::Bound, path::Path};

use openraft::RaftTypeConfig;
use redb::{BackendError, StorageBackend};
use rivven_disk::write_anew;

use super::{
    RedbLogStore,
    file::is_unclosed,
    open::{self, Opening},
};
use crate::{EntryCodec, LogOptions, error::StoreError};

impl<C: RaftTypeConfig, K: EntryCodec<C>> RedbLogStore<C, K> {
    /// Opens the log in a custom storage backend, for example in memory, or one that injects faults.
    ///
    /// `backend` implements the trait of **redb 4**. `name` replaces the path in errors. An empty backend becomes a new
    /// log.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_backend(
        backend: impl redb_4::StorageBackend,
        name: impl AsRef<Path>,
        options: LogOptions,
    ) -> Result<Self, StoreError> {
        let name = name.as_ref();
        let backend = Redb4Backend(backend);
        rewrite_unclosed(&backend).map_err(|error| StoreError::from_redb(name, redb::Error::Io(error)))?;
        let (shared, _) = open::from_backend::<C, K>(backend, name, &options, Opening::Backend)?;
        Self::start(shared, options)
    }
}

/// Rewrites a backend whose log was not closed cleanly, to make all its content durable.
fn rewrite_unclosed(storage: &impl StorageBackend) -> io::Result<()> {
    if !is_unclosed(storage)? {
        return Ok(());
    }
    write_anew(
        storage.len()?,
        |at, out| Ok(storage.read(at, out).map(|()| true)?),
        |at, bytes| Ok(storage.write(at, bytes)?),
        || Ok(storage.sync_data()?),
    )
}

/// A backend for redb 4, as the current redb calls it.
#[derive(Debug)]
struct Redb4Backend<B>(B);

fn convert(error: redb_4::BackendError) -> BackendError {
    match error {
        redb_4::BackendError::Unsupported => BackendError::Unsupported,
        other => BackendError::Io(other.into()),
    }
}

impl<B: redb_4::StorageBackend> StorageBackend for Redb4Backend<B> {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(self.0.close()?)
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.try_lock_range(start, end).map_err(convert)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.try_lock_shared_range(start, end).map_err(convert)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.lock_range(start, end).map_err(convert)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.lock_shared_range(start, end).map_err(convert)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.unlock_range(start, end).map_err(convert)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.query_lock_range(start, end).map_err(convert)
    }
}
