//! [`Journal`]: file that makes each batch durable with one small write and sync.
//!
//! A redb transaction writes and syncs several scattered pages. The journal instead appends a frame to a file whose
//! space is allocated already. Later, many frames together are moved to redb in one transaction, and their space is
//! used again. `docs/formats/disk.md` describes the file.
//!
//! Frames are moved as late as possible, and only the oldest *part* of them at a time. In a journal that is larger than
//! the log, their entries are purged by then, and are [never copied](super::early_purge).

mod file;

use std::{collections::VecDeque, io, ops::Range, path::Path, sync::Arc};

use rivven_types::internal::ensure_invariant;

use self::file::{BLOCK, blocks_of};
pub(super) use self::file::{FIRST_BLOCKS, JournalFile, Position};
use super::{
    batch_bytes::BatchBytes,
    early_purge::{EarlyPurge, Purged},
    progress::Extent,
};

/// Smallest limit of the journal's size in blocks: 16 KiB.
const MIN_BLOCKS: u64 = 32;

/// Largest part in blocks, 4 MiB. It is also the most that is left for new frames when a checkpoint begins.
const MAX_PART_BLOCKS: u64 = 8_192;

/// Largest journals on a large volume, and on any other. To open a log after a crash or a full disk, redb needs room for
/// the entries of the journal. Only the ballast of a large volume has that room for the large journal.
const LARGE_JOURNAL_BYTES: u64 = 48 << 20;
pub(crate) const SMALL_JOURNAL_BYTES: u64 = 8 << 20;
const LARGE_VOLUME_BYTES: u64 = 4 << 30;

/// Size to which a journal may grow on the volume of `path`.
pub(crate) fn max_journal_bytes(path: &Path) -> u64 {
    match rivven_disk::space(path) {
        Ok(space) if space.size >= LARGE_VOLUME_BYTES => LARGE_JOURNAL_BYTES,
        Ok(_) | Err(_) => SMALL_JOURNAL_BYTES,
    }
}

/// Journal in use: its file as a ring of frames.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) file: Arc<JournalFile>,
    /// First frame that is not in redb.
    oldest: Position,
    /// End of the newest frame.
    next: End,
    /// Blocks of all frames before `oldest`.
    freed: u64,
    /// Ends of the complete parts since `oldest`.
    parts: VecDeque<End>,
    /// Largest size of the file in blocks.
    blocks: u64,
    early_purge: EarlyPurge,
}

/// Place after a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    /// Position of the following frame.
    pub(super) position: Position,
    /// Number of the newest append before this place.
    pub(super) appends: u64,
    /// Blocks of all frames before this place.
    written: u64,
}

/// Frames that a checkpoint moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    /// None: the checkpoint only applies the newest purge.
    Nothing,
    /// The oldest part, or all frames if they are less than a part.
    OldestPart,
    All,
}

impl Journal {
    /// Uses a new, empty file, which grows to at most `max_bytes`.
    pub(super) fn new(file: JournalFile, max_bytes: u64) -> Self {
        Self {
            blocks: (max_bytes / BLOCK).max(MIN_BLOCKS),
            file: Arc::new(file),
            oldest: Position::FIRST,
            next: End {
                position: Position::FIRST,
                appends: 0,
                written: 0,
            },
            freed: 0,
            parts: VecDeque::new(),
            early_purge: EarlyPurge::default(),
        }
    }

    /// Returns whether a batch is small enough for the journal.
    pub(super) fn accepts(&self, batch: &BatchBytes) -> bool {
        blocks_of(batch.changes().len()) <= self.blocks / 2
    }

    /// Writes and syncs a batch. Returns `false` if frames must be moved to redb first, to make space.
    ///
    /// `appends` is the number of the batch's newest append, if it has any.
    pub(super) fn write(&mut self, batch: &mut BatchBytes, appends: Option<u64>) -> io::Result<bool> {
        let blocks = blocks_of(batch.changes().len());
        let Some(block) = self.place(blocks) else {
            return Ok(false);
        };
        let at = Position {
            block,
            ..self.next.position
        };
        self.check_place(block..block.saturating_add(blocks))?;
        self.file.write(at, batch, self.blocks)?;
        if self.is_empty() {
            self.oldest = at;
        }
        self.count(batch, at, blocks, appends);
        let part_begin = self.parts.back().map_or(self.freed, |part| part.written);
        if self.next.written - part_begin >= MAX_PART_BLOCKS.min(self.blocks / 4) {
            self.parts.push_back(self.next);
        }
        Ok(true)
    }

    /// Counts a batch that goes directly to redb as a frame, so that its loss shows like that of any other. The journal
    /// must be empty. Returns the position of the next frame.
    pub(super) fn skip(&mut self, batch: &mut BatchBytes, appends: Option<u64>) -> io::Result<Position> {
        ensure_invariant(
            self.is_empty(),
            "a batch must not reach redb before earlier frames",
        )?;
        self.count(batch, self.next.position, 0, appends);
        self.oldest = self.next.position;
        Ok(self.oldest)
    }

    /// Moves the end past a batch that takes `blocks` from `at` on.
    fn count(&mut self, batch: &mut BatchBytes, at: Position, blocks: u64, appends: Option<u64>) {
        self.next = End {
            position: at.after(blocks),
            appends: appends.unwrap_or(self.next.appends),
            written: self.next.written.saturating_add(blocks),
        };
        let frames = self.next.position.sequence;
        self.early_purge
            .stored(frames, batch.truncates, batch.purge.take());
    }

    /// Size of the file.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file.blocks() * BLOCK
    }

    /// Part of the file that is synced.
    pub(super) fn extent(&self) -> Extent {
        Extent {
            id: self.file.id(),
            frames: self.next.position.sequence,
            blocks: self.file.blocks(),
        }
    }

    /// First block for a frame, without touching frames that are not in redb.
    fn place(&self, blocks: u64) -> Option<u64> {
        let oldest = self.oldest.block;
        let next = self.next.position.block;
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

    /// Checks the result of [`Self::place`] by other arithmetic, before `frame` overwrites these blocks.
    fn check_place(&self, frame: Range<u64>) -> io::Result<()> {
        let is_inside = Position::FIRST.block <= frame.start && frame.end <= self.blocks;
        ensure_invariant(is_inside, "a frame must lie within the journal")?;
        let overlaps = |used: Range<u64>| used.start < frame.end && frame.start < used.end;
        let oldest = self.oldest.block;
        let next = self.next.position.block;
        let is_used = match oldest < next {
            true => overlaps(oldest..next),
            false => !self.is_empty() && (overlaps(oldest..self.blocks) || overlaps(0..next)),
        };
        ensure_invariant(!is_used, "a frame must not overwrite one that is not in redb")
    }

    /// Returns whether redb has all frames.
    pub(super) fn is_empty(&self) -> bool {
        self.oldest.sequence == self.next.position.sequence
    }

    /// Returns whether a checkpoint must begin now, so that it ends before the journal is full.
    pub(super) fn should_move(&self) -> bool {
        let used = self.next.written - self.freed;
        used >= self.blocks - MAX_PART_BLOCKS.min(self.blocks / 2)
    }

    /// Frames that are not in redb, from the oldest on.
    pub(super) fn frames(&self, share: Share) -> Frames {
        let to = match share {
            Share::Nothing => End {
                position: self.oldest,
                // Appends are numbered from 1.
                appends: 0,
                written: self.freed,
            },
            Share::OldestPart => self.parts.front().copied().unwrap_or(self.next),
            Share::All => self.next,
        };
        Frames {
            from: self.oldest,
            to,
        }
    }

    /// The purge that the checkpoint of `frames` must apply first.
    pub(super) fn purged_by(&mut self, frames: Frames) -> Purged {
        self.early_purge.checkpoint(frames.to.position.sequence)
    }

    /// Frees the space of frames that redb has synced.
    pub(super) fn free(&mut self, moved: Frames) -> io::Result<()> {
        // A write to an empty journal may have moved its beginning.
        if moved.from.sequence == moved.to.position.sequence {
            return Ok(());
        }
        let is_oldest = moved.from.sequence == self.oldest.sequence;
        ensure_invariant(is_oldest, "frames must be freed from the oldest on")?;
        let is_written = moved.to.position.sequence <= self.next.position.sequence;
        ensure_invariant(is_written, "only written frames can be freed")?;
        self.oldest = moved.to.position;
        self.freed = moved.to.written;
        self.parts.retain(|part| part.written > self.freed);
        Ok(())
    }
}

/// Consecutive frames of a journal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frames {
    pub(super) from: Position,
    pub(super) to: End,
}

#[cfg(test)]
mod tests;
