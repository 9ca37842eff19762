//! [`JournalFile`]: blocks, frames and checksums of a journal.

use std::{
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use rivven_disk::File;

use super::super::{
    activity::LogActivity,
    batch_bytes::{BatchBytes, HEADER},
};
use crate::{
    codec::{CodecError, FieldReader, put_u64},
    error::of_read,
};

/// Block size in bytes, that of a disk sector. Every frame starts at a block, so an interrupted write cannot damage
/// earlier frames.
pub(super) const BLOCK: u64 = 512;

/// Size of a new file in blocks. Each time it is full, its size doubles: a sync takes longer if the file has grown.
pub(crate) const FIRST_BLOCKS: u64 = 128;

/// Largest step by which the file grows, in blocks: 4 MiB. A batch waits until the new blocks are written.
const MAX_GROWTH_BLOCKS: u64 = 8_192;

/// Start of the file. The last byte is the version of the format.
const MAGIC: [u8; 8] = *b"RVNJRNL\0";

/// Position of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Number of the frame; numbers are never used again in the same file.
    pub(crate) sequence: u64,
    /// Block at which the frame starts. If it did not fit there, it starts at block 1.
    pub(crate) block: u64,
}

impl Position {
    /// Position of the first frame, after the block that identifies the file.
    pub(crate) const FIRST: Self = Self {
        sequence: 0,
        block: 1,
    };

    pub(super) const fn after(self, blocks: u64) -> Self {
        Self {
            sequence: self.sequence.saturating_add(1),
            block: self.block.saturating_add(blocks),
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_u64(out, self.sequence);
        put_u64(out, self.block);
    }

    pub(crate) fn decode(fields: &mut FieldReader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            sequence: fields.u64()?,
            block: fields.u64()?,
        })
    }
}

/// Number of blocks of a frame with `len` bytes of changes.
pub(super) fn blocks_of(len: usize) -> u64 {
    (len as u64).saturating_add(HEADER as u64).div_ceil(BLOCK)
}

/// File of a journal.
#[derive(Debug)]
pub(crate) struct JournalFile {
    file: File,
    id: u64,
    /// Number of allocated blocks.
    allocated: AtomicU64,
    activity: LogActivity,
}

impl JournalFile {
    /// Creates the file, or replaces the one at `path`.
    pub(crate) fn create(path: &Path, activity: LogActivity) -> io::Result<Self> {
        // Unpredictable, so that no value of a user can contain a valid frame.
        let id = RandomState::new().hash_one(MAGIC);
        let new = path.with_extension("journal.new");
        rivven_disk::remove(&new)?;
        let file = Self {
            file: File::create_new(&new, 0o600)?,
            id,
            allocated: AtomicU64::new(0),
            activity,
        };
        let written = file.allocate(FIRST_BLOCKS).and_then(|()| {
            let mut head = MAGIC.to_vec();
            put_u64(&mut head, id);
            file.write_at(&head, 0)?;
            file.activity.answered(file.file.sync())
        });
        if let Err(error) = written {
            // Free the space: the disk may be full.
            drop(rivven_disk::remove(&new));
            return Err(error);
        }
        file.activity.answered(rivven_disk::rename(&new, path))?;
        Ok(file)
    }

    /// Opens the file for reading its frames. `None` if it does not start like a journal.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = File::open(path)?;
        let mut head = [0; 16];
        let allocated = AtomicU64::new(file.size()? / BLOCK);
        match file.read_exact_at(&mut head, 0).map_err(of_read) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            other => other?,
        }
        let id = head
            .strip_prefix(&MAGIC)
            .and_then(|id| FieldReader::new(id).u64().ok());
        Ok(id.map(|id| Self {
            file,
            id,
            allocated,
            activity: LogActivity::default(),
        }))
    }

    /// Length of the file in blocks.
    pub(crate) fn blocks(&self) -> u64 {
        self.allocated.load(Ordering::Relaxed)
    }

    /// Id that the log records, to recognise its journal.
    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    /// Writes zeroes up to the given number of blocks.
    fn allocate(&self, blocks: u64) -> io::Result<()> {
        // Linux caches a larger write in one folio, all of which each later frame would make dirty.
        let zeroes = [0; 4 << 10];
        let mut at = self.allocated.load(Ordering::Relaxed) * BLOCK;
        let end = blocks * BLOCK;
        while at < end {
            let len = usize::try_from(end - at).unwrap_or(usize::MAX).min(zeroes.len());
            self.write_at(zeroes.get(..len).unwrap_or_default(), at)?;
            at += len as u64;
        }
        self.allocated.fetch_max(blocks, Ordering::Relaxed);
        Ok(())
    }

    /// Durably cuts the file to the size of a new one. redb must have all its frames, and the progress the new size.
    pub(crate) fn shrink(&self) -> io::Result<()> {
        self.allocated.store(FIRST_BLOCKS, Ordering::Relaxed);
        self.activity.answered(self.file.set_len(FIRST_BLOCKS * BLOCK))?;
        self.activity.answered(self.file.sync())
    }

    /// Writes and syncs a frame. The file grows to at most `limit` blocks.
    pub(super) fn write(&self, at: Position, batch: &mut BatchBytes, limit: u64) -> io::Result<()> {
        let changes = batch.changes();
        let end = at.after(blocks_of(changes.len())).block;
        let allocated = self.allocated.load(Ordering::Relaxed);
        if end > allocated {
            let grown = allocated.saturating_add(allocated.min(MAX_GROWTH_BLOCKS));
            self.allocate(grown.max(end).min(limit))?;
        }
        let header = self.header(at.sequence, changes);
        self.write_at(batch.with_header(header), at.block.saturating_mul(BLOCK))?;
        if rivven_types::internal::is_planted("no-sync") {
            return Ok(());
        }
        self.activity.answered(self.file.sync_data())
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.activity.answered(self.file.write_all_at(bytes, at))
    }

    /// Checksum, length and sequence number of a frame. The number is combined with the random id, so that no value of
    /// a user looks like the header of a later frame, which a start would have to verify.
    fn header(&self, sequence: u64, changes: &[u8]) -> [u8; HEADER] {
        let mut header = [0; HEADER];
        let len = u32::try_from(changes.len()).unwrap_or(u32::MAX);
        let fields = [len.to_le_bytes().as_slice(), &(sequence ^ self.id).to_le_bytes()].concat();
        let sum = [&self.id.to_le_bytes(), fields.as_slice(), changes]
            .iter()
            .fold(0, |sum, bytes| crc32c::crc32c_append(sum, bytes));
        header
            .iter_mut()
            .zip(sum.to_le_bytes().into_iter().chain(fields))
            .for_each(|(to, from)| *to = from);
        header
    }

    /// Reads the changes of the frame at a position into `out`, and returns the next position. `None` if the frame is
    /// missing or incomplete.
    pub(crate) fn read(&self, at: Position, out: &mut Vec<u8>) -> io::Result<Option<Position>> {
        for block in [at.block, Position::FIRST.block] {
            if self.read_frame(block, at.sequence, out)? {
                let found = Position { block, ..at };
                return Ok(Some(found.after(blocks_of(out.len()))));
            }
        }
        Ok(None)
    }

    fn read_frame(&self, block: u64, sequence: u64, out: &mut Vec<u8>) -> io::Result<bool> {
        let end = self.allocated.load(Ordering::Relaxed);
        if block >= end {
            return Ok(false);
        }
        let start = block.saturating_mul(BLOCK);
        let mut header = [0; HEADER];
        self.read_at(&mut header, start)?;
        let len = (self.sequence_of(&header) == sequence).then(|| length(&header));
        let Some(len) = len
            .flatten()
            .filter(|len| block.saturating_add(blocks_of(*len)) <= end)
        else {
            return Ok(false);
        };
        out.resize(len, 0);
        self.read_at(out, start.saturating_add(HEADER as u64))?;
        Ok(self.header(sequence, out) == header)
    }

    /// Returns whether the file contains a complete frame after `sequence`. If that frame is not complete itself, the
    /// file is damaged: each frame is written after the sync of the previous one.
    pub(crate) fn has_later(&self, sequence: u64) -> io::Result<bool> {
        let mut out = Vec::new();
        let blocks = self.allocated.load(Ordering::Relaxed);
        // No file has more frames than blocks. Other numbers are no headers.
        let later = sequence.saturating_add(1)..=sequence.saturating_add(blocks);
        for block in Position::FIRST.block..blocks {
            let mut header = [0; HEADER];
            self.read_at(&mut header, block.saturating_mul(BLOCK))?;
            let found = self.sequence_of(&header);
            if later.contains(&found) && self.read_frame(block, found, &mut out)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(out, offset).map_err(of_read)
    }

    /// Sequence number in a header.
    fn sequence_of(&self, header: &[u8; HEADER]) -> u64 {
        let number = header.last_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        number ^ self.id
    }
}

/// Length of the changes in a header.
fn length(header: &[u8; HEADER]) -> Option<usize> {
    let mut fields = FieldReader::new(header.get(4..)?);
    usize::try_from(fields.u32().ok()?).ok()
}
