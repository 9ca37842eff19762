//! Sparse index of a segment: one slot for every 64 KiB, with the first frame boundary at or after that byte.
//!
//! Slots are only hints, because a frame proves its own place. So an index has no checksum, is never synced, and its
//! errors are ignored. A search that finds slots missing or wrong writes them again.

use std::{
    io::{self, ErrorKind},
    ops::Range,
};

use bytes::Buf as _;

use super::{
    dir::{Dir, Name},
    frame::{Frame, Point},
    layout::Segment,
    reader::Reader,
};

const STEP_BYTES: u64 = 64 << 10;
const SLOT_BYTES: usize = 16;

/// Fills the slots that fall into `frame`, of the segment that begins at `start`.
pub(super) fn record(dir: &Dir, start: Point, frame: Range<Point>) {
    let [first, end] = [frame.start, frame.end].map(|point| slots_up_to(start, point));
    if first == end {
        return;
    }
    let slot = [frame.end.offset.to_le_bytes(), frame.end.position.to_le_bytes()];
    let slots = slot.as_flattened().repeat(end - first);
    let file = dir.file(Name::Index(start));
    drop(file.and_then(|file| file.write_all_at(&slots, (first * SLOT_BYTES) as u64)));
}

/// Finds the frame that contains `offset`. Returns it with a reader of those that follow.
pub(super) fn find<'a>(
    dir: &'a Dir,
    salt: u64,
    segment: &Segment,
    offset: u64,
    read_bytes: usize,
) -> io::Result<(Frame, Reader<'a>)> {
    let walk = |mut at: Point| -> io::Result<_> {
        let mut reader = Reader::new(dir, salt, segment, at, read_bytes.max(32 << 10))?;
        loop {
            let frame = reader.next()?;
            if offset < frame.end.offset {
                return Ok((frame, reader));
            }
            record(dir, segment.start, at..frame.end);
            at = frame.end;
        }
    };
    let Some(hint) = hint(dir, segment, offset) else {
        return walk(segment.start);
    };
    match walk(hint) {
        // Only a walk from the start tells a wrong slot from a damaged segment.
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            let file = dir.file(Name::Index(segment.start));
            drop(file.and_then(|file| file.set_len(0)));
            walk(segment.start)
        }
        found => found,
    }
}

/// Last point at or before `offset` that the index claims to know.
fn hint(dir: &Dir, segment: &Segment, offset: u64) -> Option<Point> {
    let count = slots_up_to(segment.start, segment.end);
    if count == 0 || offset == segment.start.offset {
        return None;
    }
    let file = dir.file(Name::Index(segment.start)).ok()?;
    let stored = usize::try_from(file.size().ok()?).ok()?;
    let mut slots = vec![0; stored.min(count * SLOT_BYTES)];
    file.read_exact_at(&mut slots, 0).ok()?;
    let points = slots.chunks_exact(SLOT_BYTES).map(|mut slot| Point {
        offset: slot.get_u64_le(),
        position: slot.get_u64_le(),
    });
    let inside = segment.start.position + 1..segment.end.position;
    (points.rev()).find(|point| point.offset <= offset && inside.contains(&point.position))
}

fn slots_up_to(start: Point, point: Point) -> usize {
    usize::try_from((point.position - start.position) / STEP_BYTES).unwrap_or(0)
}
