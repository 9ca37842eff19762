//! Opens a log in a storage backend of the user.

use std::{io, path::Path};

use openraft::RaftTypeConfig;
use redb::StorageBackend;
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
    /// `name` replaces the path in errors. An empty backend becomes a new log.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_backend(
        backend: impl StorageBackend,
        name: impl AsRef<Path>,
        options: LogOptions,
    ) -> Result<Self, StoreError> {
        let name = name.as_ref();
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
