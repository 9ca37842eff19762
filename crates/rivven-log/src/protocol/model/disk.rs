//! Replica in memory that loses what was not synced, runs out of space, and loses its power within a call.

use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
};

use rivven_types::internal::SplitMix64;

use crate::{Batch, Retention, StoredLog};

#[derive(Clone, Default)]
pub(crate) struct Disk(Arc<Mutex<Contents>>);

#[derive(Clone, Default, PartialEq, Hash)]
pub(crate) struct Contents {
    pub(crate) start: u64,
    pub(crate) batches: Vec<Batch>,
    /// Number of batches that are durable.
    pub(crate) synced: usize,
    pub(crate) checkpoint: Vec<u8>,
    pub(crate) is_full: bool,
    /// Number of writes until one fails.
    pub(crate) fails_after: Option<u64>,
    /// Offset that cannot be read until it is patched.
    pub(crate) hole: Option<u64>,
}

impl Contents {
    /// Whether `batch` is durable here, or was removed by retention.
    pub(crate) fn has(&self, batch: &Batch) -> bool {
        let found = self.batches[..self.synced].binary_search_by_key(&batch.offset(), Batch::offset);
        batch.end() <= self.start || found.is_ok_and(|at| self.batches[at] == *batch)
    }

    pub(crate) fn batch_at(&self, offset: u64) -> Option<&Batch> {
        self.batches.iter().find(|batch| batch.offset() == offset)
    }
}

impl Disk {
    pub(crate) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    pub(crate) fn cut_power(&self, random: &mut SplitMix64) {
        let mut disk = self.contents();
        let unsynced = (disk.batches.len() - disk.synced) as u64;
        let kept = disk.synced + usize::try_from(random.below(unsynced + 1)).unwrap();
        disk.batches.truncate(kept);
        (disk.synced, disk.fails_after) = (kept, None);
    }

    pub(crate) fn has(&self, batch: &Batch) -> bool {
        self.contents().has(batch)
    }

    fn write(&self, needs_room: bool) -> io::Result<MutexGuard<'_, Contents>> {
        let mut disk = self.contents();
        match &mut disk.fails_after {
            Some(0) => return Err(io::Error::other("the power is off")),
            Some(writes) => *writes -= 1,
            None => {}
        }
        match needs_room && disk.is_full {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(disk),
        }
    }
}

impl StoredLog for Disk {
    fn offsets(&self) -> Range<u64> {
        let disk = self.contents();
        disk.start..disk.batches.last().map_or(disk.start, Batch::end)
    }

    fn size(&self) -> u64 {
        self.contents().batches.len() as u64
    }

    fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        assert_eq!(batches[0].offset(), self.offsets().end);
        self.write(true)?.batches.extend_from_slice(batches);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.write(false)?;
        disk.synced = disk.batches.len();
        Ok(())
    }

    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>> {
        let disk = self.contents();
        if disk.hole == Some(offset) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let first = disk.batches.partition_point(|batch| batch.end() <= offset);
        let count = if offset < disk.start {
            0
        } else {
            1 + max_bytes / 64
        };
        Ok(disk.batches[first..].iter().take(count).cloned().collect())
    }

    fn patch(&mut self, batches: &[Batch]) -> io::Result<()> {
        let mut disk = self.write(true)?;
        let first = disk
            .batches
            .partition_point(|batch| batch.end() <= batches[0].offset());
        disk.batches[first..][..batches.len()].clone_from_slice(batches);
        disk.hole = None;
        Ok(())
    }

    fn truncate(&mut self, offset: u64) -> io::Result<()> {
        let mut disk = self.write(false)?;
        let kept = disk.batches.binary_search_by_key(&offset, Batch::offset).unwrap();
        disk.batches.truncate(kept);
        disk.synced = disk.synced.min(kept);
        Ok(())
    }

    fn clear(&mut self, offset: u64) -> io::Result<()> {
        let mut disk = self.write(false)?;
        (disk.start, disk.batches, disk.synced, disk.checkpoint) = (offset, Vec::new(), 0, Vec::new());
        Ok(())
    }

    /// Counts each batch as one byte.
    fn trim(&mut self, retention: Retention) -> io::Result<()> {
        let mut disk = self.write(false)?;
        while disk.batches.len() as u64 > retention.keep_bytes && disk.batches[0].end() <= retention.up_to {
            disk.start = disk.batches.remove(0).end();
            disk.synced -= 1;
        }
        Ok(())
    }

    fn checkpoint(&self) -> io::Result<Vec<u8>> {
        Ok(self.contents().checkpoint.clone())
    }

    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(true)?.checkpoint = bytes.to_vec();
        Ok(())
    }
}
