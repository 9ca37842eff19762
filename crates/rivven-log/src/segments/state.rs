//! [`State`]: the one sector that says which files and bytes belong to a replica.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use bytes::{Buf as _, BufMut as _};
use rivven_cluster::disk;

use super::{
    dir::{self, Dir, MODE, Name},
    frame::Point,
};
use crate::error::unusable;

/// Version of the files of a replica.
const VERSION: u32 = 1;

/// Size of the unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

const HAS_CHECKPOINT: u8 = 1;
const UNFINISHED: u8 = 2;

/// Content of the file `state`. It is overwritten in place, which is atomic and needs no space.
///
/// Every change other than an append takes effect with one [commit](Self::commit). Files that the change makes obsolete
/// are removed after the commit. Invariant: `start <= active <= end`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct State {
    pub(super) salt: u64,
    /// Raised whenever frames are discarded. Recovery accepts frames after `end` only if they have this generation, so
    /// a discarded frame never reappears.
    pub(super) generation: u32,
    /// Start of the first segment.
    pub(super) start: Point,
    /// Number of segments before the active one.
    pub(super) sealed: u64,
    /// Start of the segment that takes appends. The first append creates its file.
    pub(super) active: Point,
    /// End of the last frame. The state file records an end only after the frames before it are synced.
    pub(super) end: Point,
    /// Highest time in the active segment.
    pub(super) newest_ms: u64,
    pub(super) has_checkpoint: bool,
    /// Set in the state file while a change is in progress. After a failed sync, the page cache may show a change that
    /// is not on the disk, so recovery rewrites an unfinished state.
    pub(super) unfinished: bool,
}

impl State {
    pub(super) fn load(dir: &Dir) -> io::Result<Self> {
        let bytes = dir.read(Name::State, SECTOR_BYTES)?;
        let damage = || dir.damage(Name::State, 0, "its size or checksum is wrong");
        let mut fields = unseal(&bytes).ok_or_else(damage)?;
        let version = fields.try_get_u32_le().map_err(|_| damage())?;
        check_version(&dir.path_of(Name::State), version, VERSION)?;
        Self::decode(fields).ok_or_else(damage)
    }

    /// State in the directory of a replica that is not open. `None` if it is missing or unreadable.
    pub(super) fn peek(dir: &Path) -> Option<Self> {
        let bytes = disk::read(&dir.join(Name::State.to_string()), SECTOR_BYTES).ok()?;
        Self::decode(unseal(&bytes)?.strip_prefix(&VERSION.to_le_bytes())?)
    }

    /// Creates the directory and the file.
    pub(super) fn create(self, dir: &Dir) -> io::Result<()> {
        dir.prepare()?;
        dir.mark()?;
        disk::replace(&dir.path_of(Name::State), &self.encode(true), MODE)
    }

    /// Durably writes the state, marked as unfinished until the next [`Self::note`].
    pub(super) fn commit(self, dir: &Dir) -> io::Result<()> {
        let file = dir.file(Name::State)?;
        // Every deletion begins with this write, and a file system that copies on write needs space for it.
        dir.root()
            .write_essential(|| file.write_all_at(&self.encode(true), 0))?;
        file.sync_data()
    }

    /// Writes the state without a sync. This write may be lost, so the state may differ from the last commit only by a
    /// later `end`.
    pub(super) fn note(self, dir: &Dir) -> io::Result<()> {
        let file = dir.file(Name::State)?;
        dir::unless_full(file.write_all_at(&self.encode(self.unfinished), 0))
    }

    /// State with the next generation, which invalidates all frames after `end`.
    pub(super) fn next_generation(self) -> Self {
        let generation = self.generation.wrapping_add(1);
        Self { generation, ..self }
    }

    /// State without batches and checkpoint that continues at `offset`.
    pub(super) fn cleared(self, offset: u64) -> Self {
        let end = Point { offset, ..self.end };
        Self {
            start: end,
            sealed: 0,
            active: end,
            end,
            newest_ms: 0,
            has_checkpoint: false,
            ..self.next_generation()
        }
    }

    pub(super) fn active_bytes(&self) -> u64 {
        self.end.position - self.active.position
    }

    fn encode(self, unfinished: bool) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(self.generation);
        for field in [self.salt, self.sealed, self.newest_ms] {
            bytes.put_u64_le(field);
        }
        for point in [self.start, self.active, self.end] {
            bytes.put_u64_le(point.offset);
            bytes.put_u64_le(point.position);
        }
        bytes.put_u8(u8::from(self.has_checkpoint) * HAS_CHECKPOINT + u8::from(unfinished) * UNFINISHED);
        seal(bytes)
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != 4 + 3 * 8 + 3 * 16 + 1 {
            return None;
        }
        let generation = bytes.get_u32_le();
        let [salt, sealed, newest_ms] = [(); 3].map(|()| bytes.get_u64_le());
        let [start, active, end] = [(); 3].map(|()| Point {
            offset: bytes.get_u64_le(),
            position: bytes.get_u64_le(),
        });
        let flags = bytes.get_u8();
        let is_ordered = [start.offset, active.offset, end.offset].is_sorted()
            && [start.position, active.position, end.position, u64::MAX / 2].is_sorted()
            && (active.offset == end.offset) == (active.position == end.position);
        is_ordered.then_some(Self {
            salt,
            generation,
            start,
            sealed,
            active,
            end,
            newest_ms,
            has_checkpoint: flags & HAS_CHECKPOINT != 0,
            unfinished: flags & UNFINISHED != 0,
        })
    }
}

/// Checks that the file at `path` has a version from 1 to `newest`.
pub(super) fn check_version(path: &Path, version: u32, newest: u32) -> io::Result<()> {
    if (1..=newest).contains(&version) {
        return Ok(());
    }
    let cause = format!(
        "{} has format version {version}, and this release reads up to version {newest}",
        path.display()
    );
    Err(unusable(
        ErrorKind::Unsupported,
        cause,
        "run the release that wrote it",
    ))
}

/// Appends a checksum to the content of a small file. The checksum is inverted, so that a file of zeroes is never
/// valid.
pub(super) fn seal(mut content: Vec<u8>) -> Vec<u8> {
    content.put_u32_le(!crc32c::crc32c(&content));
    content
}

/// Content of a small file, if its checksum is right.
pub(super) fn unseal(bytes: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = bytes.split_last_chunk()?;
    (u32::from_le_bytes(*checksum) == !crc32c::crc32c(content)).then_some(content)
}
