//! [`Reader`]: reads and checks consecutive frames of a segment.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use bytes::{Buf as _, Bytes};
use rivven_cluster::disk::{File, is_unreadable};

use super::{
    dir::{Dir, Name},
    frame::{Frame, Point, Prefix},
    layout::Segment,
};
use crate::Batch;

/// Largest read from a file, unless a frame needs more.
pub(super) const MAX_READ_BYTES: usize = 1 << 20;

/// Largest read from a file while the size of the next frame is unknown.
const FIRST_READ_BYTES: usize = 4 << 10;

/// Bytes that are searched for a frame at a time.
const SEARCH_BYTES: usize = 64 << 10;

/// Size of a sector: the smallest unit of a disk that can become unreadable.
const SECTOR_BYTES: usize = 512;

#[derive(Debug)]
pub(super) struct Reader<'a> {
    dir: &'a Dir,
    file: Arc<File>,
    salt: u64,
    segment: Segment,
    /// Start of the next frame.
    at: Point,
    /// Bytes of the segment from `at` on. Returned batches share this buffer without a copy.
    buffer: Bytes,
    read_bytes: usize,
}

impl<'a> Reader<'a> {
    /// Begins at `at`, which is within `segment`, and reads about `read_bytes` at a time.
    pub(super) fn new(
        dir: &'a Dir,
        salt: u64,
        segment: &Segment,
        at: Point,
        read_bytes: usize,
    ) -> io::Result<Self> {
        Ok(Self {
            dir,
            file: dir.file(Name::Segment(segment.start))?,
            salt,
            segment: segment.clone(),
            at,
            buffer: Bytes::new(),
            read_bytes: read_bytes.min(MAX_READ_BYTES),
        })
    }

    /// Reads the next frame. The end of the segment counts as damage.
    pub(super) fn next(&mut self) -> io::Result<Frame> {
        let (prefix, size) = self.prefix()?;
        let frame_bytes = Prefix::BYTES + size;
        // Further frames probably have a similar size, and a part of a frame would be read in vain.
        self.fill(frame_bytes, self.read_bytes - self.read_bytes % frame_bytes)?;
        let bytes = self.buffer.slice(Prefix::BYTES..frame_bytes);
        let batch = Batch::decode(bytes).map_err(|error| self.damage(error))?;
        if batch.offset() != self.at.offset {
            return Err(self.damage("a batch has a wrong offset"));
        }
        self.buffer.advance(frame_bytes);
        self.at = self.at.after(&batch);
        let end = self.at;
        Ok(Frame { prefix, batch, end })
    }

    /// Reads the next frame, if there is an intact one whose batch has at most `max_bytes`.
    pub(super) fn next_within(&mut self, max_bytes: usize) -> Option<Frame> {
        self.read_bytes = self.read_bytes.min(max_bytes);
        let has_more = self.at != self.segment.end && max_bytes > Batch::HEADER_BYTES;
        (has_more && self.prefix().ok()?.1 <= max_bytes).then(|| self.next().ok())?
    }

    /// Moves from a damaged frame to the next intact one, or to the end of the segment. Returns that point.
    pub(super) fn skip_damage(&mut self) -> io::Result<Point> {
        let damaged = self.at;
        let Segment { start, end } = self.segment.clone();
        let file_end = end.position.min(start.position.saturating_add(self.file.size()?));
        for from in (damaged.position + 1..file_end).step_by(SEARCH_BYTES) {
            // Chunks overlap, so that the beginning of each frame lies entirely within one chunk.
            let left = usize::try_from(file_end - from).unwrap_or(usize::MAX);
            let mut chunk = vec![0; left.min(SEARCH_BYTES + Prefix::LOCATED_BYTES)];
            read_sectors(&self.file, &mut chunk, from - start.position)?;
            for (position, bytes) in (from..).zip(chunk.windows(Prefix::LOCATED_BYTES)) {
                let offset = Prefix::offset_at(self.salt, position, bytes);
                if let Some(offset) = offset.filter(|offset| damaged.offset < *offset && *offset < end.offset)
                {
                    let at = Point { offset, position };
                    match self.seek(at).next() {
                        Ok(_) => return Ok(self.seek(at).at),
                        Err(error) if error.kind() == ErrorKind::InvalidData => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(self.seek(end).at)
    }

    fn seek(&mut self, at: Point) -> &mut Self {
        (self.at, self.buffer) = (at, Bytes::new());
        self
    }

    fn prefix(&mut self) -> io::Result<(Prefix, usize)> {
        self.fill(Prefix::CHECKED_BYTES, self.read_bytes.min(FIRST_READ_BYTES))?;
        Prefix::decode(self.salt, self.at.position, &self.buffer)
            .ok_or_else(|| self.damage("a frame has a wrong checksum"))
    }

    /// Extends the buffer to at least `bytes`. If that needs a read, extends it to `wanted`.
    fn fill(&mut self, bytes: usize, wanted: usize) -> io::Result<()> {
        let known = self.buffer.len();
        if known >= bytes {
            return Ok(());
        }
        let left = usize::try_from(self.segment.end.position - self.at.position).unwrap_or(usize::MAX);
        if left < bytes {
            return Err(self.damage("a frame exceeds the segment"));
        }
        // Also read the next frame's prefix, whose size tells whether that frame is wanted.
        let ahead = (bytes.max(wanted) + Prefix::CHECKED_BYTES).min(left);
        let read = match self.read(ahead) {
            // The error may concern only the read-ahead, so retry with just the needed bytes.
            Err(_) if ahead > bytes => self.read(bytes),
            read => read,
        };
        self.buffer = match read {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                let name = Name::Segment(self.segment.start);
                return Err(self
                    .dir
                    .damage(name, self.file.size()?, "the file ends too early"));
            }
            Err(error) if is_unreadable(&error) => return Err(self.damage(error)),
            read => read?,
        };
        Ok(())
    }

    /// The buffer, extended to `bytes`.
    fn read(&self, bytes: usize) -> io::Result<Bytes> {
        let mut buffer = vec![0; bytes];
        let (old, new) = buffer.split_at_mut(self.buffer.len());
        old.copy_from_slice(&self.buffer);
        self.file.read_exact_at(new, self.byte() + old.len() as u64)?;
        Ok(buffer.into())
    }

    /// Position of the next frame in the file.
    fn byte(&self) -> u64 {
        self.at.position - self.segment.start.position
    }

    fn damage(&self, cause: impl std::fmt::Display) -> io::Error {
        (self.dir).damage(Name::Segment(self.segment.start), self.byte(), cause)
    }
}

/// Fills `bytes` from a file, with zeroes for the sectors that the disk cannot read.
pub(super) fn read_sectors(file: &File, bytes: &mut [u8], mut at: u64) -> io::Result<()> {
    if file.read_exact_at(bytes, at).is_ok() {
        return Ok(());
    }
    let within = usize::try_from(at % SECTOR_BYTES as u64).unwrap_or(0);
    let (first, rest) = bytes.split_at_mut(bytes.len().min(SECTOR_BYTES - within));
    for sector in [first].into_iter().chain(rest.chunks_mut(SECTOR_BYTES)) {
        match file.read_exact_at(sector, at) {
            Err(error) if is_unreadable(&error) => sector.fill(0),
            read => read?,
        }
        at += sector.len() as u64;
    }
    Ok(())
}
