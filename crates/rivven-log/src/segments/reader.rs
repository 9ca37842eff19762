//! [`Reader`]: reads and checks consecutive frames of a segment.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use bytes::{Buf as _, Bytes};
use rivven_cluster::disk::File;

use super::{
    dir::{Dir, Name},
    frame::{Frame, Point, Prefix},
    layout::Segment,
};
use crate::Batch;

/// Largest read from a file, unless a frame needs more.
pub(super) const MAX_READ_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Reader<'a> {
    dir: &'a Dir,
    file: Arc<File>,
    salt: u64,
    segment: Segment,
    /// Start of the next frame.
    at: Point,
    /// Bytes from `at` on. Batches share them.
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
        self.fill(Prefix::BYTES + size)?;
        let bytes = self.buffer.slice(Prefix::BYTES..Prefix::BYTES + size);
        let batch = Batch::decode(bytes).map_err(|error| self.damage(error))?;
        if batch.offset() != self.at.offset {
            return Err(self.damage("a batch has a wrong offset"));
        }
        self.buffer.advance(Prefix::BYTES + size);
        self.at = self.at.after(&batch);
        let end = self.at;
        Ok(Frame { prefix, batch, end })
    }

    /// Reads the next frame, if there is an intact one whose batch has at most `max_bytes`.
    pub(super) fn next_within(&mut self, max_bytes: usize) -> Option<Frame> {
        let has_more = self.at != self.segment.end && max_bytes > Batch::HEADER_BYTES;
        (has_more && self.prefix().ok()?.1 <= max_bytes).then(|| self.next().ok())?
    }

    fn prefix(&mut self) -> io::Result<(Prefix, usize)> {
        self.fill(Prefix::CHECKED_BYTES)?;
        Prefix::decode(self.salt, self.at.position, &self.buffer)
            .ok_or_else(|| self.damage("a frame has a wrong checksum"))
    }

    /// Extends the buffer to at least `bytes`.
    fn fill(&mut self, bytes: usize) -> io::Result<()> {
        let known = self.buffer.len();
        if known >= bytes {
            return Ok(());
        }
        let left = usize::try_from(self.segment.end.position - self.at.position).unwrap_or(usize::MAX);
        if left < bytes {
            return Err(self.damage("a frame exceeds the segment"));
        }
        // With the next prefix, which tells whether another frame is wanted.
        let mut buffer = vec![0; (bytes.max(self.read_bytes) + Prefix::CHECKED_BYTES).min(left)];
        let (old, new) = buffer.split_at_mut(known);
        old.copy_from_slice(&self.buffer);
        match self.file.read_exact_at(new, self.byte() + known as u64) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                let name = Name::Segment(self.segment.start);
                return Err(self
                    .dir
                    .damage(name, self.file.size()?, "the file ends too early"));
            }
            other => other?,
        }
        self.buffer = buffer.into();
        Ok(())
    }

    /// Position of the next frame in the file.
    fn byte(&self) -> u64 {
        self.at.position - self.segment.start.position
    }

    fn damage(&self, cause: impl std::fmt::Display) -> io::Error {
        (self.dir).damage(Name::Segment(self.segment.start), self.byte(), cause)
    }
}
