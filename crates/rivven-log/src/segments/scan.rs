//! [`scan`]: finds batches in the segments of a replica without its state.

use std::{io, path::Path};

use bytes::Bytes;
use rivven_cluster::disk::{self, File};

use super::{dir::Name, reader::read_sectors};
use crate::Batch;

/// Calls `found` for the intact batches in the segments below `dir`, in their order.
///
/// The salt of the frames is unknown, so only the checksums of the batches count. Their offsets must fit the segment.
pub(crate) fn scan(dir: &Path, found: &mut dyn FnMut(Batch) -> io::Result<()>) -> io::Result<()> {
    let names = disk::names(dir)?;
    let mut starts: Vec<_> = (names.iter())
        .filter_map(|name| match Name::parse(name)? {
            Name::Segment(start) => Some(start),
            Name::State | Name::Checkpoint | Name::Index(_) => None,
        })
        .collect();
    starts.sort_unstable();
    for start in starts {
        let file = File::open(&dir.join(Name::Segment(start).to_string()))?;
        let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
        read_sectors(&file, &mut bytes, 0)?;
        let (bytes, mut at) = (Bytes::from(bytes), 0);
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            let size = Batch::size_of(rest).filter(|size| *size <= rest.len());
            let batch = size.and_then(|size| Batch::decode(bytes.slice(at..at + size)).ok());
            // Each record before it takes at least a byte.
            let fits = |batch: &Batch| {
                (start.offset..=start.offset.saturating_add(at as u64)).contains(&batch.offset())
            };
            match batch.filter(fits) {
                Some(batch) => {
                    at += batch.bytes().len();
                    found(batch)?;
                }
                None => at += 1,
            }
        }
    }
    Ok(())
}
