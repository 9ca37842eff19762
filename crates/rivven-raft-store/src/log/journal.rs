//! [`Journal`]: file that makes each batch durable with one small write and sync.
//!
//! A redb transaction writes and syncs several scattered pages. The journal instead appends a frame to a file whose
//! space is allocated already. Later, many frames together are moved to redb in one transaction, and their space is
//! used again. `docs/formats/disk.md` describes the file.

mod file;

use std::{io, sync::Arc};

use self::file::{BLOCK, blocks_of};
pub(super) use self::file::{FIRST_BLOCKS, JournalFile, Position};
use super::{batch_bytes::BatchBytes, progress::Extent};

/// Limits of the journal's size in blocks: 16 KiB and 8 MiB.
const MIN_BLOCKS: u64 = 32;
const MAX_BLOCKS: u64 = 16_384;

/// Journal in use: its file as a ring of frames.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) file: Arc<JournalFile>,
    /// First frame that is not in redb.
    oldest: Position,
    /// Next frame to be written.
    next: Position,
    /// Blocks used by the frames since `oldest`.
    used: u64,
    /// Largest size of the file in blocks.
    blocks: u64,
}

impl Journal {
    /// Uses a new, empty file. Entries in the journal stay in memory, so it takes at most `tail_bytes`.
    pub(super) fn new(file: JournalFile, tail_bytes: usize) -> Self {
        Self {
            blocks: (tail_bytes as u64 / BLOCK).clamp(MIN_BLOCKS, MAX_BLOCKS),
            file: Arc::new(file),
            oldest: Position::FIRST,
            next: Position::FIRST,
            used: 0,
        }
    }

    /// Returns whether a batch is small enough for the journal.
    pub(super) fn accepts(&self, batch: &BatchBytes) -> bool {
        blocks_of(batch.changes().len()) <= self.blocks / 2
    }

    /// Writes and syncs a batch. Returns `false` if frames must be moved to redb first, to make space.
    pub(super) fn write(&mut self, batch: &mut BatchBytes) -> io::Result<bool> {
        let blocks = blocks_of(batch.changes().len());
        let Some(block) = self.place(blocks) else {
            return Ok(false);
        };
        let at = Position { block, ..self.next };
        self.file.write(at, batch, self.blocks)?;
        if self.is_empty() {
            self.oldest = at;
        }
        self.used = self.used.saturating_add(blocks);
        self.next = at.after(blocks);
        Ok(true)
    }

    /// Counts a batch that goes directly to redb as a frame, so that its loss shows like that of any other. The journal
    /// must be empty. Returns the position of the next frame.
    pub(super) const fn skip(&mut self) -> Position {
        self.next = self.next.after(0);
        self.oldest = self.next;
        self.next
    }

    /// Size of the file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file.blocks() * BLOCK
    }

    /// Part of the file that is synced.
    pub(super) fn extent(&self) -> Extent {
        Extent {
            id: self.file.id(),
            frames: self.next.sequence,
            blocks: self.file.blocks(),
        }
    }

    /// First block for a frame, without touching frames that are not in redb.
    fn place(&self, blocks: u64) -> Option<u64> {
        let oldest = self.oldest.block;
        let next = self.next.block;
        let first = Position::FIRST.block;
        let fits = |start: u64, end: u64| (start.saturating_add(blocks) <= end).then_some(start);
        if self.is_empty() {
            fits(first, self.blocks)
        } else if oldest < next {
            fits(next, self.blocks).or_else(|| fits(first, oldest))
        } else {
            fits(next, oldest)
        }
    }

    /// Returns whether redb has all frames.
    pub(super) fn is_empty(&self) -> bool {
        self.oldest.sequence == self.next.sequence
    }

    /// Returns whether enough frames are waiting to be moved to redb. Batches wait for the disk during a checkpoint, so
    /// there should be few of them.
    pub(super) const fn should_move(&self) -> bool {
        self.used >= self.blocks / 2
    }

    /// The frames that are not in redb.
    pub(super) const fn frames(&self) -> Frames {
        Frames {
            from: self.oldest,
            to: self.next,
            blocks: self.used,
        }
    }

    /// Frees the space of frames that redb has synced.
    pub(super) const fn free(&mut self, moved: Frames) {
        // A write to an empty journal may have moved its beginning.
        if moved.from.sequence == moved.to.sequence {
            return;
        }
        self.oldest = moved.to;
        self.used = self.used.saturating_sub(moved.blocks);
    }
}

/// Consecutive frames of a journal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frames {
    pub(super) from: Position,
    /// Position after the last frame.
    pub(super) to: Position,
    blocks: u64,
}

#[cfg(test)]
mod tests;
