//! Removes the beginning of a segment, by splitting the segment.
//!
//! The frames that stay are copied to new segments in chunks, called *pieces*, beginning with the last piece. After
//! each copy the old file is truncated, so the disk needs room for only one piece. In the end the old file contains
//! only the frames to remove, and is deleted like any other segment.
//!
//! Frames are copied unchanged. Their checksums stay valid, because a checksum covers the frame's position in the
//! replica, not its position in a file. Every step leaves ordinary segments, which all releases can open.
//!
//! A crash can leave the temporary file `split`, which recovery removes. A crash can also leave a duplicate of one
//! piece after the end of the old segment. That duplicate is never read.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    sync::Arc,
};

use rivven_cluster::disk::{self, File};
use rivven_types::internal::lock;

use super::{Log, MIN_SEGMENT_BYTES};
use crate::{
    Retention, StoredLog as _,
    segments::{
        dir::{MODE, Name},
        frame::{Point, Prefix},
        index::Found,
        layout::Segment,
        reader::{MAX_READ_BYTES, Reader},
    },
};

/// When a segment is split, the part that stays is copied in chunks. The normal chunk size is the maximum segment size
/// divided by this number.
const PIECES: u64 = 8;
/// Sets the smallest chunk size for splitting a segment, which is the maximum segment size divided by this number. A
/// split copies the remaining frames in chunks, and uses smaller chunks when the disk is nearly full.
const SMALL_PIECES: u64 = 128;

/// On a nearly full disk, a segment is split only if that frees at least this many bytes: two blocks of the file
/// system.
const MIN_URGENT_BYTES: u64 = 8 << 10;

impl Log {
    /// Removes frames from the beginning of the first segment, as far as `retention` allows. The remaining frames have
    /// to be copied to new segments, so this happens only if it frees enough space.
    ///
    /// Removes no frames if the disk has no room for one chunk of the copy, or if any remaining frame is damaged.
    pub(super) fn trim_first_segment(&mut self, retention: Retention) -> io::Result<()> {
        let segment = self.layout.segment_of(self.layout.state.start.offset);
        let Some(first_kept) = self.first_kept(&segment, retention)? else {
            return Ok(());
        };
        let root = Arc::clone(self.dir.root());
        root.release_ballast();
        let free = || root.space().map_or(u64::MAX, |space| space.free);
        let _alone = (free() < self.max_segment_bytes).then(|| lock(&root.splitting));
        let piece_bytes = (free() / 4).clamp(
            self.max_segment_bytes / SMALL_PIECES,
            self.max_segment_bytes / PIECES,
        );
        let starts = match self.starts_of_pieces(&segment, first_kept, piece_bytes) {
            Err(error) if error.kind() == ErrorKind::InvalidData => return Ok(()),
            starts => starts?,
        };
        if segment.start == self.layout.state.active {
            self.roll()?;
        }
        let mut end = segment.end;
        for start in starts.into_iter().rev() {
            match self.copy_piece(segment.start, start..end) {
                Err(error) if disk::is_full(&error) => return self.dir.remove(Name::Split),
                copied => copied.map_err(|error| self.fail(error))?,
            }
            self.adopt_piece(segment.start, start)
                .map_err(|error| self.fail(error))?;
            end = start;
        }
        self.commit(|layout| layout.trim(1))
    }

    /// Returns how many bytes a split must remove from the front of `segment` to be worthwhile. A split is expensive,
    /// because it copies the rest of the segment. The minimum depends on why the records are removed:
    ///
    /// | Reason for the removal | Minimum to remove | Why this minimum |
    /// |---|---|---|
    /// | deleted records must be erased from the disk | one byte | they must not stay readable |
    /// | the disk is nearly full | a sixteenth of the segment | free space matters more than the cost of copying |
    /// | a size limit, or a deletion | a fifth of the replica | the replica stays at most 25 % larger than needed |
    /// | only an age limit | half of the replica | the segment soon expires anyway, unless the limit was lowered |
    fn worthwhile_bytes(&self, segment: &Segment, retention: Retention) -> u64 {
        if retention.is_thorough {
            return 1;
        }
        let smallest = |bytes: u64| bytes.min(self.max_segment_bytes / PIECES).max(1);
        let share = if retention.keep_bytes == u64::MAX { 2 } else { 5 };
        let ordinary = (self.size() / share).max(smallest(MIN_SEGMENT_BYTES));
        let urgent = ((segment.end.position - segment.start.position) / 16).max(smallest(MIN_URGENT_BYTES));
        if retention.is_urgent { urgent } else { ordinary }
    }

    /// Finds where to split `segment`: at the start of the first frame that `retention` keeps. Returns `None` if the
    /// part before that frame is too small to justify a split.
    ///
    /// Uses a binary search, which stops early once that part is known to be too small. An age limit needs sorted
    /// timestamps for this search. So the search uses the running maximum of the segment's timestamps, which each frame
    /// stores.
    fn first_kept(&mut self, segment: &Segment, retention: Retention) -> io::Result<Option<Point>> {
        let needed = segment.start.position + self.worthwhile_bytes(segment, retention);
        if segment.end.position <= needed || retention.up_to <= segment.start.offset {
            return Ok(None);
        }
        let surplus_end = (self.layout.state.end.position).saturating_sub(retention.keep_bytes);
        if surplus_end < needed && !self.has_expired(segment.start.offset, retention)? {
            return Ok(None);
        }
        let may_go = |end: Point, newest_ms: u64| {
            end.offset <= retention.up_to
                && (end.position <= surplus_end || newest_ms < retention.keep_from_ms)
        };
        let mut open = segment.clone();
        while open.start.offset < open.end.offset && needed <= open.end.position {
            let middle = open.start.offset.midpoint(open.end.offset - 1);
            let (frames, newest_ms) = self.frames_at(middle.min(retention.up_to))?;
            if may_go(frames.end, newest_ms) {
                open.start = frames.end;
            } else {
                open.end = frames.start;
            }
        }
        Ok(Some(open.start).filter(|first| (needed..segment.end.position).contains(&first.position)))
    }

    /// Looks up the frame that contains `offset`. Returns the frame's start and end, and the highest timestamp in the
    /// segment up to and including that frame.
    ///
    /// If `offset` lies in a damaged part of the segment, returns the start and end of that whole part, and `u64::MAX`
    /// as the timestamp.
    fn frames_at(&self, offset: u64) -> io::Result<(Range<Point>, u64)> {
        Ok(match self.search(offset)? {
            Found::Frame(frame, _) => {
                let start = Point {
                    offset: frame.batch.offset(),
                    position: frame.end.position - Prefix::size_of([&frame.batch]),
                };
                (start..frame.end, frame.prefix.newest_ms)
            }
            Found::Hole(hole) => (hole.frames, u64::MAX),
        })
    }

    /// Divides the part of `segment` that begins at `first` into chunks for copying. Returns the start of each chunk. A
    /// chunk has at most `piece_bytes` bytes, unless it consists of a single larger frame. Fails if any frame is
    /// damaged.
    fn starts_of_pieces(&self, segment: &Segment, first: Point, piece_bytes: u64) -> io::Result<Vec<Point>> {
        let mut reader = Reader::new(&self.dir, self.layout.state.salt, segment, first, MAX_READ_BYTES)?;
        let mut starts = vec![first];
        let mut piece = first..first;
        while piece.end != segment.end {
            let end = reader.next()?.end;
            if !piece.is_empty() && end.position - piece.start.position > piece_bytes {
                piece.start = piece.end;
                starts.push(piece.start);
            }
            piece.end = end;
        }
        Ok(starts)
    }

    /// Copies the range `piece` of the segment that begins at `start` to a temporary file named `split`, and syncs that
    /// file.
    fn copy_piece(&self, start: Point, piece: Range<Point>) -> io::Result<()> {
        let source = self.dir.file(Name::Segment(start))?;
        self.dir.remove(Name::Split)?;
        let copy = File::create_new(&self.dir.path_of(Name::Split), MODE)?;
        let mut chunk = Vec::new();
        for position in (piece.start.position..piece.end.position).step_by(MAX_READ_BYTES) {
            let left = usize::try_from(piece.end.position - position).unwrap_or(usize::MAX);
            chunk.resize(left.min(MAX_READ_BYTES), 0);
            source.read_exact_at(&mut chunk, position - start.position)?;
            copy.write_all_at(&chunk, position - piece.start.position)?;
        }
        copy.sync()
    }

    /// Turns the chunk that was just copied into a segment of its own.
    ///
    /// The temporary file `split` holds a copy of the first segment from `at` to its end. This method renames that file
    /// to a segment file. It then truncates the first segment at `at`. `start` is where the first segment begins.
    fn adopt_piece(&mut self, start: Point, at: Point) -> io::Result<()> {
        let copy = self.dir.path_of(Name::Split);
        self.as_unfinished(|| disk::rename(&copy, &self.dir.path_of(Name::Segment(at))))?;
        self.commit(|layout| {
            layout.split_first(at);
            Vec::new()
        })?;
        let source = self.dir.file(Name::Segment(start))?;
        source.set_len(at.position - start.position)?;
        // Some file systems release the freed blocks only after a sync.
        source.sync_data()
    }
}
