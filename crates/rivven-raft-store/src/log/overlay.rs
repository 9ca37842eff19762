//! [`Overlay`]: lets redb repair a log in memory, without a change of its file.

use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use redb::{BackendError, StorageBackend};

use super::{
    file::{LockMode, LogFile},
    open,
};
use crate::error::StoreError;

/// Upper limit for the blocks written by a repair, 256 MiB in total.
const MAX_OVERLAY_BLOCKS: usize = (256 << 20) / 4096;

/// Read-only file with an in-memory overlay, which takes redb's writes: repairs, and the "not closed" mark.
#[derive(Debug)]
pub(super) struct Overlay {
    file: LogFile,
    writes: Mutex<Writes>,
}

#[derive(Debug)]
struct Writes {
    len: u64,
    /// Number of bytes, from the start of the file, that were never truncated. Later bytes are not read from the file.
    file_len: u64,
    /// Content of written blocks by offset; each has [`BLOCK`] bytes.
    blocks: BTreeMap<u64, Vec<u8>>,
}

/// Block size of the overlay in bytes.
const BLOCK: u64 = 4096;

impl Overlay {
    pub(super) fn open(path: &Path) -> Result<(Self, u64), StoreError> {
        // Several checks may run at once, but not while a node has the log open.
        let file = open::existing_file(path, LockMode::Shared)?;
        let file_len = file
            .len()
            .map_err(|error| StoreError::not_opened(path, error.into()))?;
        let writes = Writes {
            len: file_len,
            file_len,
            blocks: BTreeMap::new(),
        };
        let overlay = Self {
            file,
            writes: Mutex::new(writes),
        };
        Ok((overlay, file_len))
    }

    fn writes(&self) -> MutexGuard<'_, Writes> {
        // No code panics in the middle of a change.
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the block at `start` from the file, with zeroes after the end of the file.
    fn block_of_file(&self, file_len: u64, start: u64) -> io::Result<Vec<u8>> {
        let there = file_len.saturating_sub(start).min(BLOCK);
        let mut block = vec![0; usize::try_from(there).map_err(io::Error::other)?];
        if there > 0 {
            self.file.read(start, &mut block)?;
        }
        block.resize(usize::try_from(BLOCK).map_err(io::Error::other)?, 0);
        Ok(block)
    }
}

/// Splits `offset..offset + len` at block boundaries. Yields block offset, offset in the block, offset in the range,
/// length.
fn cuts(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize, usize)> {
    let end = offset.saturating_add(len as u64);
    let mut at = offset;
    std::iter::from_fn(move || {
        if at >= end {
            return None;
        }
        let block = at - at % BLOCK;
        let next = block.saturating_add(BLOCK).min(end);
        let to_usize = |number: u64| usize::try_from(number).ok();
        let cut = (
            block,
            to_usize(at - block)?,
            to_usize(at - offset)?,
            to_usize(next - at)?,
        );
        at = next;
        Some(cut)
    })
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.writes().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let writes = self.writes();
        let end = offset.saturating_add(out.len() as u64);
        if end > writes.len {
            return Err(BackendError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        if writes.blocks.is_empty() && end <= writes.file_len {
            return self.file.read(offset, out);
        }
        for (start, skip, at, len) in cuts(offset, out.len()) {
            let Some(part) = out.get_mut(at..at + len) else {
                continue;
            };
            let of_file;
            let block = match writes.blocks.get(&start) {
                Some(block) => block,
                None => {
                    of_file = self.block_of_file(writes.file_len, start)?;
                    &of_file
                }
            };
            part.copy_from_slice(block.get(skip..skip + len).unwrap_or_default());
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut writes = self.writes();
        writes.len = len;
        // Truncated bytes must read as zeroes if the storage grows again.
        writes.file_len = writes.file_len.min(len);
        drop(writes.blocks.split_off(&len.next_multiple_of(BLOCK)));
        let inside = usize::try_from(len % BLOCK).map_err(io::Error::other)?;
        if let Some(block) = writes.blocks.get_mut(&(len - len % BLOCK)) {
            block.iter_mut().skip(inside).for_each(|byte| *byte = 0);
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut writes = self.writes();
        if writes.blocks.len() >= MAX_OVERLAY_BLOCKS {
            return Err(BackendError::Io(io::Error::other(
                "the repair needs more memory than the check permits",
            )));
        }
        for (start, skip, at, len) in cuts(offset, data.len()) {
            if !writes.blocks.contains_key(&start) {
                let block = self.block_of_file(writes.file_len, start)?;
                writes.blocks.insert(start, block);
            }
            let target = writes
                .blocks
                .get_mut(&start)
                .and_then(|block| block.get_mut(skip..skip + len));
            if let (Some(target), Some(part)) = (target, data.get(at..at + len)) {
                target.copy_from_slice(part);
            }
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use rivven_disk::SimulatedFiles;

    use super::*;

    #[test]
    fn changes_at_any_offset_are_read_back_and_never_reach_the_file() {
        let disk = SimulatedFiles::mount(1);
        let path = disk.path().join("log.redb");
        let original: Vec<u8> = (1..=251).cycle().take(14_000).collect();
        rivven_disk::replace(&path, &original, 0o600).unwrap();
        let (overlay, _) = Overlay::open(&path).unwrap();
        let check = |expected: &[u8]| {
            for start in [0_usize, 1, 4_095, 4_096, 8_500] {
                let mut found = vec![255; expected.len() - start];
                overlay.read(start as u64, &mut found).unwrap();
                assert!(found == expected[start..], "from {start}");
            }
            assert!(overlay.read(expected.len() as u64, &mut [0]).is_err());
        };
        let mut expected = original.clone();
        check(&expected);

        // The write covers the end of a block, a whole block, and the start of a third.
        overlay.write(4_000, &original[..5_000]).unwrap();
        expected[4_000..9_000].copy_from_slice(&original[..5_000]);
        check(&expected);

        // Bytes that were cut off return as zeroes.
        for len in [8_700_usize, 20_000] {
            overlay.set_len(len as u64).unwrap();
            expected.resize(len, 0);
            check(&expected);
        }
        assert_eq!(rivven_disk::read(&path, u64::MAX).unwrap(), original);
    }
}
