//! [`scan`]: finds the batches in the segment files of a replica, without using the replica's `state` file.

use std::{io, path::Path};

use bytes::Bytes;
use rivven_cluster::disk::{self, File};

use super::{
    dir::Name,
    frame::{Point, Prefix},
    reader::read_sectors,
    state::State,
};
use crate::Batch;

/// Iterates over the segments in `dir` in order, and yields the intact batches of each segment.
pub(crate) fn scan(dir: &Path) -> io::Result<impl Iterator<Item = io::Result<Vec<Batch>>>> {
    let batches = move |start| Ok(frames(dir, start)?.into_iter().map(|(_, batch)| batch).collect());
    Ok(starts(dir)?.into_iter().map(batches))
}

/// Returns the start offset and the end offset of the replica in `dir`, as its state file records them. If that file is
/// unreadable, returns the start offset of the first segment, and `None` as the end.
pub(crate) fn extent(dir: &Path) -> io::Result<(u64, Option<u64>)> {
    Ok(match State::peek(dir) {
        Some(state) => (state.start.offset, Some(state.end.offset)),
        None => (starts(dir)?.first().map_or(0, |start| start.offset), None),
    })
}

/// Returns the start (offset and byte position) of each segment file in `dir`, in ascending order.
pub(super) fn starts(dir: &Path) -> io::Result<Vec<Point>> {
    let names = disk::names(dir)?;
    let mut starts: Vec<_> = (names.iter())
        .filter_map(|name| match Name::parse(name)? {
            Name::Segment(start) => Some(start),
            Name::State | Name::Checkpoint | Name::Split | Name::Index(_) => None,
        })
        .collect();
    starts.sort_unstable();
    Ok(starts)
}

/// Returns the intact batches of one segment, each with the offset and byte position at which its frame begins.
///
/// Each batch is wrapped in a frame that has a checksum of its own. Verifying that checksum needs the replica's salt,
/// which is unknown here. So only the batch's checksum is verified. In addition, the batch's offset must be plausible
/// for its position in the segment.
pub(super) fn frames(dir: &Path, start: Point) -> io::Result<Vec<(Point, Batch)>> {
    let file = File::open(&dir.join(Name::Segment(start).to_string()))?;
    let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
    read_sectors(&file, &mut bytes, 0)?;
    let bytes = Bytes::from(bytes);
    let mut at = Prefix::BYTES;
    let mut found = Vec::new();
    while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
        let size = Batch::size_of(rest).filter(|size| *size <= rest.len());
        let batch = size.and_then(|size| Batch::decode(bytes.slice(at..at + size)).ok());
        let before = (at - Prefix::BYTES) as u64;
        // Check that the batch's offset is plausible. `before` bytes precede the batch in this segment, and each record
        // takes at least one byte. So the offset can be at most `before` higher than the segment's first offset.
        let fits =
            |batch: &Batch| (start.offset..=start.offset.saturating_add(before)).contains(&batch.offset());
        match batch.filter(fits) {
            Some(batch) => {
                let offset = batch.offset();
                let position = start.position.saturating_add(before);
                at += batch.bytes().len();
                found.push((Point { offset, position }, batch));
            }
            None => at += 1,
        }
    }
    Ok(found)
}
