//! One file of the journal: its name, its entries, and which of them count after a crash.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use bytes::{Buf as _, BufMut as _, Bytes};
use rivven_cluster::{
    TopicId,
    disk::{self, File},
};

use crate::{
    Batch,
    segments::{frame::checksum, reader::read_sectors},
};

pub(crate) type Key = (TopicId, u32);

/// Batch of a replica. Without one it is a *reset*, which makes all earlier entries of the replica void.
pub(super) type Entry = (Key, Option<Batch>);

/// Size of an entry without its batch.
pub(super) const PREFIX_BYTES: usize = 36;

/// Directory of the journal in that of a store.
pub(super) fn dir_in(store: &Path) -> PathBuf {
    store.join("journal")
}

/// Name of a file. The checksums include its secret salt, so bytes in a record cannot pass for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) number: u64,
    pub(super) salt: u64,
}

impl Name {
    /// Files in `dir`, oldest first.
    pub(super) fn list(dir: &Path) -> io::Result<Vec<Self>> {
        let mut names: Vec<_> = match disk::names(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            texts => texts?.iter().filter_map(|text| Self::parse(text)).collect(),
        };
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (number, salt) = text.strip_suffix(".journal")?.split_once('-')?;
        let number = number.parse().ok()?;
        let salt = u64::from_str_radix(salt, 16).ok()?;
        Some(Self { number, salt }).filter(|name| name.to_string() == text && number < u64::MAX / 2)
    }

    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }

    /// Bytes of a commit at `position`, up to which the file is synced.
    pub(super) fn encode(self, position: u64, entries: &[Entry]) -> Vec<u8> {
        let size = |batch: &Option<Batch>| batch.as_ref().map_or(0, |batch| batch.bytes().len());
        let mut out = Vec::with_capacity(entries.iter().map(|(_, batch)| PREFIX_BYTES + size(batch)).sum());
        for ((topic, partition), batch) in entries {
            let start = out.len();
            out.put_u32_le(0);
            out.put_u32_le(u32::try_from(size(batch)).unwrap_or(u32::MAX));
            out.put_u64_le(topic.0);
            out.put_u32_le(*partition);
            out.put_u64_le(batch.as_ref().map_or(0, Batch::end));
            out.put_u64_le(position);
            let (mut field, rest) = out.split_at_mut(start).1.split_at_mut(4);
            field.put_u32_le(checksum(self.salt, position + start as u64, rest));
            out.put_slice(batch.as_ref().map_or(&[], |batch| batch.bytes()));
        }
        out
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:016x}.journal", self.number, self.salt)
    }
}

/// Part of a file.
#[derive(Debug)]
pub(super) enum Found {
    Entry(Entry),
    /// Batch that is not intact, with its replica and its end.
    LostBatch(Key, u64),
    /// Bytes that may have been entries of any replica.
    LostBytes,
}

/// Content of a file, without an interrupted commit at its end.
pub(super) struct Content {
    pub(super) parts: Vec<Found>,
    /// Position and bytes of the last commit, if its sync may have failed. Otherwise the end, and no bytes.
    pub(super) last_commit: (u64, Vec<u8>),
}

impl Content {
    /// Reads a file that was synced up to `known_end` at least.
    pub(super) fn read(file: &File, name: Name, known_end: u64) -> io::Result<Self> {
        let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
        read_sectors(file, &mut bytes, 0)?;
        let used = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        let mut parts = Vec::new();
        let mut at = 0;
        let mut synced = 0;
        while at < used {
            let Some((part, size, commit)) = decode(name.salt, &bytes, at) else {
                if !matches!(parts.last(), Some((_, Found::LostBytes))) {
                    parts.push((at, Found::LostBytes));
                }
                at += 1;
                continue;
            };
            parts.push((at, part));
            (at, synced) = (at + size, synced.max(commit.min(at)));
        }
        let known_end = usize::try_from(known_end).map_err(io::Error::other)?;
        if at < known_end {
            parts.push((at, Found::LostBytes));
        }
        (at, synced) = (at.max(known_end), synced.max(known_end));
        // A power cut keeps any part of the last commit. Each earlier one was synced before the next began.
        let is_torn = |(at, part): &(usize, Found)| *at >= synced && !matches!(part, Found::Entry(_));
        let end = parts.iter().find(|part| is_torn(part)).map_or(at, |(at, _)| *at);
        parts.retain(|(at, _)| *at < end);
        Ok(Self {
            parts: parts.into_iter().map(|(_, part)| part).collect(),
            last_commit: (synced as u64, bytes.get(synced..end).unwrap_or_default().to_vec()),
        })
    }
}

/// Entry that begins at `at`, with its size and the position of its commit.
fn decode(salt: u64, bytes: &[u8], at: usize) -> Option<(Found, usize, usize)> {
    let (mut prefix, rest) = bytes.get(at..)?.split_at_checked(PREFIX_BYTES)?;
    let sum = prefix.get_u32_le();
    let checked = prefix;
    let size = prefix.get_u32_le() as usize;
    if size > Batch::MAX_BYTES || sum != checksum(salt, at as u64, checked) {
        return None;
    }
    let key = (TopicId(prefix.get_u64_le()), prefix.get_u32_le());
    let end = prefix.get_u64_le();
    let commit = usize::try_from(prefix.get_u64_le()).ok()?;
    let batch = rest
        .get(..size)
        .and_then(|batch| Batch::decode(Bytes::copy_from_slice(batch)).ok());
    let part = match batch {
        None if size > 0 => Found::LostBatch(key, end),
        batch => Found::Entry((key, batch)),
    };
    Some((part, PREFIX_BYTES + size, commit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{batch::Header, conformance::operation::batch};

    /// A batch, a reset, and in a second commit a batch with a key.
    #[test]
    fn version_2_is_written() {
        let key = (TopicId(7), 3);
        let name = Name {
            number: 1,
            salt: 0x0123_4567_89AB_CDEF,
        };
        let mut bytes = name.encode(0, &[(key, Some(batch(0, 5, &[b"void".to_vec()]))), (key, None)]);
        let header = Header {
            offset: 0,
            epoch: rivven_cluster::LeaderEpoch(4),
            time_ms: 6,
            sequence: None,
            count: 1,
        };
        let keyed = Batch::new(header, b"\x07\0\0\x80\x01\x01k\0\0\0v");
        bytes.extend(name.encode(bytes.len() as u64, &[(key, Some(keyed))]));
        let golden = name.path(&dir_in(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/2"),
        ));
        assert!(
            bytes == std::fs::read(golden).unwrap(),
            "a changed format needs a new version"
        );
    }
}
