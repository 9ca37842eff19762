//! Fuzz targets of records. They compute lengths and checksums themselves, so that damage reaches the code behind those.

use std::{io::Cursor, path::Path};

use rivven_backup::{Archive, Progress, Selection};
use rivven_log::Batch;

use super::interface::Target;

const STREAM: &[u8] = include_bytes!("../../../../../crates/rivven-backup/tests/golden/1.stream");
const STREAM_START: &[u8] = b"rivven-records 1\n";

/// Size of the length, the inverted length and the checksum of a frame of a stream.
const FRAME_HEADER_BYTES: usize = 12;

/// Line between two frames of an input.
const SEPARATOR: &[u8] = b"\n--\n";

/// File of a backup: a line with its name, and then batches.
const BATCHES: &[u8] =
    include_bytes!("../../../../../crates/rivven-backup/tests/golden/1/batches/0-0-0-1798777471456.batches");

/// Size of the length and the checksum of a batch.
const BATCH_PREFIX_BYTES: usize = 8;

/// A batch without its length and its checksum.
pub(super) struct OneBatch;

impl OneBatch {
    fn decode(input: &[u8]) -> Option<Batch> {
        let size = u32::try_from(BATCH_PREFIX_BYTES + input.len()).ok()?;
        let bytes = [&size.to_le_bytes(), &crc32c::crc32c(input).to_le_bytes(), input].concat();
        Batch::decode(bytes.into()).ok()
    }
}

impl Target for OneBatch {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let mut rest = BATCHES
            .splitn(2, |byte| *byte == b'\n')
            .nth(1)
            .unwrap_or_default();
        let mut inputs = Vec::new();
        while let Some((batch, later)) = Batch::size_of(rest).and_then(|size| rest.split_at_checked(size)) {
            inputs.extend(batch.get(BATCH_PREFIX_BYTES..).map(<[u8]>::to_vec));
            rest = later;
        }
        inputs
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        let Some(batch) = Self::decode(input) else {
            return true;
        };
        // Cutting a batch reads its records, and must give a valid batch with the last one.
        let end = batch.end();
        let last = batch.starting_at(end - 1);
        last.is_some_and(|last| last.end() == end && Batch::decode(last.bytes().clone()).is_ok())
    }
}

/// The contents of the frames of a backup, with [`SEPARATOR`] between them.
pub(super) struct Stream;

impl Stream {
    fn is_intact(input: &[u8]) -> bool {
        let mut stream = STREAM_START.to_vec();
        let mut checksum = 0;
        let mut rest = Some(input);
        while let Some(text) = rest {
            let end = text
                .windows(SEPARATOR.len())
                .position(|window| window == SEPARATOR);
            let (content, later) = text.split_at(end.unwrap_or(text.len()));
            rest = later.strip_prefix(SEPARATOR);
            let length = u32::try_from(content.len()).unwrap_or(u32::MAX);
            checksum = crc32c::crc32c_append(checksum, content);
            stream.extend([length, !length, checksum].into_iter().flat_map(u32::to_le_bytes));
            stream.extend(content);
        }
        let archive = Archive::read(
            Box::new(Cursor::new(stream)),
            Path::new("-"),
            &Selection::default(),
        );
        archive
            .and_then(|archive| archive.verify(&Progress::default()))
            .is_ok()
    }
}

impl Target for Stream {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let mut rest = STREAM.strip_prefix(STREAM_START).unwrap_or_default();
        let mut contents = Vec::new();
        while let Some((header, later)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>() {
            let [a, b, c, d, ..] = *header;
            let (content, later) = later.split_at(u32::from_le_bytes([a, b, c, d]) as usize);
            contents.push(content);
            rest = later;
        }
        vec![contents.join(SEPARATOR)]
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        // A stream with only one frame lacks its manifest or its end.
        !Self::is_intact(input) || input.windows(SEPARATOR.len()).any(|window| window == SEPARATOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_computed_lengths_and_checksums_are_accepted() {
        assert!(
            OneBatch
                .corpus()
                .iter()
                .all(|input| OneBatch::decode(input).is_some())
        );
        assert!(Stream::is_intact(&Stream.corpus()[0]));
    }
}
