//! [`scan`]: finds batches in the segments of a replica without its state.

use std::{io, path::Path};

use bytes::Bytes;
use rivven_cluster::disk::{self, File};

use super::{dir::Name, reader::read_sectors};
use crate::Batch;

/// Intact batches of each segment below `dir`, in their order.
///
/// The salt of the frames is unknown, so only the checksums of the batches count. Their offsets must fit the segment.
pub(crate) fn scan(dir: &Path) -> io::Result<impl Iterator<Item = io::Result<Vec<Batch>>>> {
    let names = disk::names(dir)?;
    let mut starts: Vec<_> = (names.iter())
        .filter_map(|name| match Name::parse(name)? {
            Name::Segment(start) => Some(start),
            Name::State | Name::Checkpoint | Name::Index(_) => None,
        })
        .collect();
    starts.sort_unstable();
    Ok(starts.into_iter().map(move |start| {
        let file = File::open(&dir.join(Name::Segment(start).to_string()))?;
        let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
        read_sectors(&file, &mut bytes, 0)?;
        let (bytes, mut at, mut found) = (Bytes::from(bytes), 0, Vec::new());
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
                    found.push(batch);
                }
                None => at += 1,
            }
        }
        Ok(found)
    }))
}
