//! In-memory disk for a log without a journal: counts syncs, blocks them, and fails on request.

use std::{
    io::{self, ErrorKind},
    sync::{Arc, Condvar, Mutex, MutexGuard},
};

use redb::{BackendError, StorageBackend};
use rivven_disk::Pages;

use crate::support::Random;

#[derive(Clone, Debug, Default)]
pub(crate) struct Disk(Arc<Mutex<DiskState>>, Arc<Condvar>);

#[derive(Debug, Default)]
struct DiskState {
    pages: Pages,
    syncs: u64,
    writes: u64,
    /// Number of syncs that may still complete; others block.
    syncs_allowed: Option<u64>,
    fail_sync: Option<u64>,
    full_at_write: Option<u64>,
}

impl Disk {
    pub(crate) fn with(image: Vec<u8>) -> Self {
        let state = DiskState {
            pages: Pages::synced(image),
            ..DiskState::default()
        };
        Self(Arc::new(Mutex::new(state)), Arc::default())
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    pub(crate) fn syncs(&self) -> u64 {
        self.state().syncs
    }

    pub(crate) fn writes(&self) -> u64 {
        self.state().writes
    }

    /// Content that a new process finds: the page cache survives a killed process.
    pub(crate) fn image(&self) -> Vec<u8> {
        self.state().pages.cached().to_vec()
    }

    /// Content that survives a power cut at this moment: everything synced.
    pub(crate) fn durable(&self) -> Vec<u8> {
        self.state().pages.on_disk().to_vec()
    }

    /// Content after a power cut at this moment, with a random part of the unsynced data.
    pub(crate) fn after_power_cut(&self, random: &mut Random) -> Vec<u8> {
        self.state().after_power_cut(random)
    }

    /// Lets `count` syncs complete; later ones block until the next call.
    pub(crate) fn allow_syncs(&self, count: u64) {
        self.state().syncs_allowed = Some(count);
        self.1.notify_all();
    }

    /// Blocks all syncs until [`Self::allow_syncs`], or until the guard is dropped. The guard keeps a failing test from
    /// waiting forever for its store.
    pub(crate) fn hold_syncs(&self) -> Release {
        self.allow_syncs(0);
        Release(self.clone())
    }

    /// Makes the sync with this number fail with an I/O error; its data counts as written.
    pub(crate) fn fail_sync(&self, number: u64) {
        self.state().fail_sync = Some(number);
    }

    /// Makes the disk full from the write with this number; the file cannot grow either.
    pub(crate) fn fill_at_write(&self, number: u64) {
        self.state().full_at_write = Some(number);
    }
}

/// Lets all syncs complete when dropped.
pub(crate) struct Release(Disk);

impl Drop for Release {
    fn drop(&mut self) {
        self.0.allow_syncs(u64::MAX);
    }
}

impl DiskState {
    /// Returns whether the next write fails because the disk is full.
    fn is_full(&self) -> bool {
        self.full_at_write.is_some_and(|at| self.writes + 1 >= at)
    }

    fn after_power_cut(&self, random: &mut Random) -> Vec<u8> {
        self.pages.after_power_cut(&mut || random.below(2) == 0)
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state().pages.cached().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let start = usize::try_from(offset).unwrap();
        let state = self.state();
        let bytes = state
            .pages
            .cached()
            .get(start..start + out.len())
            .ok_or_else(|| io::Error::from(ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.state();
        let len = usize::try_from(len).unwrap();
        if len > state.pages.cached().len() && state.is_full() {
            return Err(io::Error::from(ErrorKind::StorageFull).into());
        }
        state.pages.set_len(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let held = |state: &mut DiskState| state.syncs_allowed == Some(0);
        let mut state = self.1.wait_while(self.state(), held).unwrap();
        state.syncs_allowed = state.syncs_allowed.map(|allowed| allowed - 1);
        state.syncs += 1;
        if state.fail_sync == Some(state.syncs) {
            let mut random = Random(state.syncs);
            state.pages.fail_sync(&mut || random.below(2) == 0);
            return Err(io::Error::from_raw_os_error(5).into());
        }
        state.pages.sync();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.state();
        let full = state.is_full();
        if !full {
            let start = usize::try_from(offset).unwrap();
            assert!(start + data.len() <= state.pages.cached().len());
            state.pages.write(start, data);
        }
        state.writes += 1;
        if full {
            return Err(io::Error::from(ErrorKind::StorageFull).into());
        }
        Ok(())
    }
}
