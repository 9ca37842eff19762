//! [`Log`]: one open replica.

mod split;
mod write;

use std::{
    collections::VecDeque,
    io::{self, ErrorKind},
    ops::Range,
    sync::Mutex,
};

use rivven_cluster::disk;
use rivven_types::internal::lock;

use super::{
    dir::{Dir, MODE, Name},
    frame::{Frame, Point, Prefix},
    index::{self, Found, Hole},
    layout::Layout,
    open_files::Pinned,
    reader::Reader,
    state::{self, State},
};
use crate::{Batch, Retention, StoredLog};

pub(super) const MAX_CHECKPOINT_BYTES: usize = 4 << 20;

/// Lower bound on the segment size that is derived from a replica's size limit.
const MIN_SEGMENT_BYTES: u64 = 64 << 10;

/// Number of points that are remembered for readers.
const CURSORS: usize = 8;

#[derive(Debug)]
pub(super) struct Log {
    dir: Dir,
    layout: Layout,
    max_segment_bytes: u64,
    /// Size limit of the last trim.
    keep_bytes: u64,
    /// Locked during a sync, so that a concurrent sync learns whether the first has failed.
    durability: Mutex<Durability>,
    /// Ends of the latest reads and starts of the latest appends. A read from such a point skips the index.
    cursors: Mutex<VecDeque<Point>>,
    /// Cache of the last two calls of [`Self::newest_ms`], as offset and time. It saves the trims of an idle replica
    /// from reading the disk.
    newest: [Option<(u64, u64)>; 2],
}

#[derive(Debug)]
enum Durability {
    Synced,
    /// The frames from the position `since` on are not synced.
    Unsynced {
        since: u64,
        pinned: Pinned,
    },
    /// The content of the disk is unknown until the replica is opened again.
    Failed,
}

impl Log {
    pub(super) fn new(dir: Dir, layout: Layout, max_segment_bytes: u64) -> Self {
        Self {
            dir,
            layout,
            max_segment_bytes,
            keep_bytes: u64::MAX,
            durability: Mutex::new(Durability::Synced),
            cursors: Mutex::default(),
            newest: [None; 2],
        }
    }

    /// Whether the replica has files.
    pub(super) const fn is_stored(&self) -> bool {
        self.layout.is_stored
    }

    /// Appends batches that continue the replica.
    ///
    /// `are_moved` says that the batches come from the journal. Such batches may use the disk's reserve, because the
    /// journal then frees as much space.
    pub(super) fn add(&mut self, batches: &[Batch], are_moved: bool) -> io::Result<()> {
        let segment_bytes = (self.keep_bytes / 4).max(MIN_SEGMENT_BYTES);
        self.refusable(|log| {
            if !are_moved {
                log.dir.claim(Prefix::size_of(batches))?;
            }
            log.store()?;
            if log.layout.state.active_bytes() >= segment_bytes.min(log.max_segment_bytes) {
                log.roll()?;
            }
            log.write(batches)
        })
    }

    /// Moves an empty replica to `offset`, and keeps its checkpoint. Returns `false` and changes nothing if the replica
    /// has no files yet and the disk has no room for them.
    pub(super) fn skip_to(&mut self, offset: u64) -> io::Result<bool> {
        match self.refusable(Self::store) {
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(false),
            stored => stored?,
        }
        self.forget();
        self.commit(|layout| layout.clear(offset)).map(|()| true)
    }

    /// Finds the frame that contains `offset`. Also returns a reader of the following frames in the same segment.
    fn find(&self, offset: u64, read_bytes: usize) -> io::Result<(Frame, Reader<'_>)> {
        let segment = self.layout.segment_of(offset);
        let salt = self.layout.state.salt;
        let cursor = lock(&self.cursors).iter().copied().find(|at| at.offset == offset);
        let inside = segment.start.position..segment.end.position;
        let Some(at) = cursor.filter(|at| inside.contains(&at.position)) else {
            return match index::find(&self.dir, salt, &segment, offset, read_bytes)? {
                Found::Frame(frame, reader) => Ok((frame, reader)),
                Found::Hole(hole) => Err(hole.error),
            };
        };
        let mut reader = Reader::new(&self.dir, salt, &segment, at, read_bytes)?;
        Ok((reader.next()?, reader))
    }

    fn search(&self, offset: u64) -> io::Result<Found<'_>> {
        let segment = self.layout.segment_of(offset);
        index::find(&self.dir, self.layout.state.salt, &segment, offset, 0)
    }

    /// Damaged frames around `offset`, within its segment.
    fn hole_at(&self, offset: u64) -> io::Result<Option<Hole>> {
        if !self.offsets().contains(&offset) {
            return Ok(None);
        }
        Ok(match self.search(offset)? {
            Found::Frame(..) => None,
            Found::Hole(hole) => Some(hole),
        })
    }

    fn remember(&self, point: Point) {
        let mut cursors = lock(&self.cursors);
        if !cursors.contains(&point) {
            cursors.truncate(CURSORS - 1);
            cursors.push_front(point);
        }
    }

    /// Clears the cached cursors and times, before frames are removed or overwritten.
    fn forget(&mut self) {
        lock(&self.cursors).clear();
        self.newest = [None; 2];
    }

    /// Highest batch time in the segment of `offset`, up to that record. A damaged record gets the time of the next
    /// intact record.
    fn newest_ms(&mut self, offset: u64) -> io::Result<u64> {
        let state = self.layout.state;
        let mut at = offset;
        let mut cached = self.newest.into_iter().flatten();
        if let Some((_, time_ms)) = cached.find(|(known, _)| *known == offset) {
            return Ok(time_ms);
        }
        while at < state.end.offset {
            if at >= state.active.offset && at + 1 == state.end.offset {
                return Ok(state.newest_ms);
            }
            let time_ms = match self.search(at)? {
                Found::Frame(frame, _) => frame.prefix.newest_ms,
                Found::Hole(hole) => {
                    at = hole.frames.end.offset;
                    continue;
                }
            };
            let [latest, _] = self.newest;
            self.newest = [Some((offset, time_ms)), latest];
            return Ok(time_ms);
        }
        Ok(u64::MAX)
    }

    /// Whether all records of the segment of `offset` have expired, up to and including `offset`.
    fn has_expired(&mut self, offset: u64, retention: Retention) -> io::Result<bool> {
        Ok(retention.keep_from_ms > 0 && self.newest_ms(offset)? < retention.keep_from_ms)
    }
}

impl StoredLog for Log {
    fn offsets(&self) -> Range<u64> {
        self.layout.state.start.offset..self.layout.state.end.offset
    }

    fn size(&self) -> u64 {
        self.layout.state.end.position - self.layout.state.start.position
    }

    fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        match end_after(self.offsets().end, batches) {
            None => Err(not_continued()),
            Some(_) if batches.is_empty() => Ok(()),
            Some(_) => self.add(batches, false),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut durability = lock(&self.durability);
        match std::mem::replace(&mut *durability, Durability::Failed) {
            Durability::Synced => {}
            Durability::Unsynced { since, pinned } => self.sync_file(&pinned.file, since)?,
            Durability::Failed => return Err(failed_before()),
        }
        *durability = Durability::Synced;
        Ok(())
    }

    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>> {
        if !self.offsets().contains(&offset) {
            return Ok(Vec::new());
        }
        let (mut frame, mut reader) = self.find(offset, max_bytes)?;
        let mut batches = Vec::new();
        let mut left = max_bytes;
        loop {
            left = left.saturating_sub(frame.batch.bytes().len());
            batches.push(frame.batch);
            // A damaged frame ends this read without an error. The next read reports the damage.
            let Some(next) = reader.next_within(left) else {
                self.remember(frame.end);
                return Ok(batches);
            };
            frame = next;
        }
    }

    fn damage_at(&self, offset: u64) -> io::Result<Range<u64>> {
        let frames = self.hole_at(offset)?.map(|hole| hole.frames);
        Ok(frames.map_or(offset..offset, |frames| frames.start.offset..frames.end.offset))
    }

    fn patch(&mut self, batches: &[Batch]) -> io::Result<()> {
        let Some(first) = batches.first() else {
            return Ok(());
        };
        let hole = self.hole_at(first.offset())?;
        let hole = hole.and_then(|hole| hole.part_for(batches));
        let hole = hole.ok_or_else(|| invalid_input("the batches do not fit the damaged ones"))?;
        self.forget();
        self.refusable(|log| log.overwrite(&hole, batches))
    }

    fn truncate(&mut self, offset: u64) -> io::Result<()> {
        let Range { start, end } = self.offsets();
        if offset == end {
            return Ok(());
        }
        let is_inside = start < offset && offset < end;
        let last = is_inside.then(|| self.find(offset - 1, 0)).transpose()?;
        let last = last.map(|(frame, _)| frame);
        if last.as_ref().map_or(start, |last| last.end.offset) != offset {
            return Err(invalid_input("no batch begins at the offset of a truncation"));
        }
        self.forget();
        self.commit(|layout| match &last {
            Some(last) => layout.truncate(last),
            None => layout.clear(offset),
        })?;
        self.cut_file()
    }

    fn clear(&mut self, offset: u64) -> io::Result<()> {
        if !self.layout.is_stored && offset == 0 {
            return Ok(());
        }
        self.forget();
        self.commit(|layout| {
            layout.state.has_checkpoint = false;
            [layout.clear(offset), vec![Name::Checkpoint]].concat()
        })
    }

    fn trim(&mut self, retention: Retention) -> io::Result<()> {
        self.keep_bytes = retention.keep_bytes;
        let State { active, end, .. } = self.layout.state;
        let mut count = 0;
        let mut start = self.layout.state.start;
        while start != end {
            let next = self.layout.segment_of(start.offset).end;
            let is_surplus = end.position - next.position >= retention.keep_bytes;
            if next.offset > retention.up_to
                || !(is_surplus || self.has_expired(next.offset - 1, retention)?)
            {
                break;
            }
            (count, start) = (count + 1, next);
        }
        // Seal the active segment if all of it is to be removed. Also seal it once its first batch has expired, so that
        // it stops growing and can expire whole.
        let rolls = active != end
            && (start == end || start == active && self.has_expired(start.offset, retention)?);
        if rolls {
            self.roll()?;
        }
        if count > 0 {
            self.commit(|layout| layout.trim(count))?;
        }
        self.trim_first_segment(retention)
    }

    fn checkpoint(&self) -> io::Result<Vec<u8>> {
        if !self.layout.state.has_checkpoint {
            return Ok(Vec::new());
        }
        let bytes = self.dir.read(Name::Checkpoint, MAX_CHECKPOINT_BYTES as u64 + 5)?;
        let content = state::unseal(&bytes).map(<[u8]>::to_vec);
        content.ok_or_else(|| self.dir.damage(Name::Checkpoint, 0, "its checksum is wrong"))
    }

    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > MAX_CHECKPOINT_BYTES {
            return Err(invalid_input("a checkpoint has at most 4 MiB"));
        }
        // Check for a missing directory first. The same error further down would stop all writes to the open files.
        if self.layout.is_stored && !disk::exists(self.dir.path())? {
            let message = format!("{} is missing", self.dir.path().display());
            return Err(io::Error::new(ErrorKind::NotFound, message));
        }
        self.refusable(|log| {
            log.store()?;
            log.dir.check_place()?;
            let path = log.dir.path_of(Name::Checkpoint);
            log.as_unfinished(|| disk::replace(&path, &state::seal(bytes.to_vec()), MODE))?;
            if log.layout.state.has_checkpoint {
                return Ok(());
            }
            log.commit(|layout| {
                layout.state.has_checkpoint = true;
                Vec::new()
            })
        })
    }
}

/// Offset after `batches`, if they follow one another from `offset` on.
pub(super) fn end_after<'a>(offset: u64, batches: impl IntoIterator<Item = &'a Batch>) -> Option<u64> {
    let follow = |end, batch: &Batch| (batch.offset() == end).then(|| batch.end());
    batches.into_iter().try_fold(offset, follow)
}

pub(super) fn not_continued() -> io::Error {
    invalid_input("the batches do not continue the replica")
}

fn failed_before() -> io::Error {
    io::Error::other("an earlier write to the replica has failed; open it again")
}

fn invalid_input(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, message)
}
