//! [`Progress`]: what a log must contain, recorded in a file of its own.
//!
//! A log cannot prove that it is complete: a journal without its last frames, or a database that has returned to its
//! previous transaction, looks like one whose last write was interrupted. `log.progress` therefore counts the synced
//! frames. It is written after their sync and before their acknowledgement, but not synced with them. So it is exact
//! after the end of a process, may be behind after a power cut, and is never ahead of an intact log.
//!
//! The file also has a copy of the vote, which is synced before the vote is acknowledged.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_disk::File;

use crate::codec::{CodecError, FieldReader, put_bytes, put_u64};

/// Start of the file. The last byte is the version of the format.
const MAGIC: [u8; 8] = *b"RVNPROG\0";

/// Size of the file in bytes, unless the vote needs more: one sector, which a power cut cannot tear.
const SECTOR: usize = 512;

/// Upper limit for the bytes that are read.
const MAX_BYTES: u64 = 64 << 10;

/// Content of `log.progress`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Number of journals that the log had ended when it was opened.
    pub(super) ended_journals: u64,
    /// Extent of the journal after those.
    pub(super) journal: Extent,
    /// True if other nodes vote in the group, so that they can replace lost entries.
    pub(super) is_replicated: bool,
    /// Record of the vote; empty if the node has not voted.
    pub(super) vote: Vec<u8>,
}

/// Synced part of a journal; all zero before its first frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) id: u64,
    /// Number of frames, including those that were moved to redb.
    pub(super) frames: u64,
    /// Length of the file in blocks.
    pub(super) blocks: u64,
}

/// Path of the progress file of the log at `log`.
pub(crate) fn progress_path(log: &Path) -> PathBuf {
    log.with_extension("progress")
}

impl Progress {
    /// Reads the progress of the log at `log`. `None` if the file is missing or damaged: the log is then taken as it
    /// is.
    pub(super) fn read(log: &Path) -> Option<Self> {
        let bytes = rivven_disk::read(&progress_path(log), MAX_BYTES).ok()?;
        Self::decode(&bytes).ok()
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut fields = FieldReader::new(bytes);
        let magic = fields.array()?;
        let progress = Self {
            ended_journals: fields.u64()?,
            journal: Extent {
                id: fields.u64()?,
                frames: fields.u64()?,
                blocks: fields.u64()?,
            },
            is_replicated: fields.bool()?,
            vote: fields.bytes()?.to_vec(),
        };
        let content = bytes.strip_suffix(fields.rest()).unwrap_or_default();
        if magic != MAGIC || fields.u32()? != crc32c::crc32c(content) {
            return Err(CodecError::invalid("its checksum does not match"));
        }
        Ok(progress)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&MAGIC);
        let Extent { id, frames, blocks } = self.journal;
        for number in [self.ended_journals, id, frames, blocks] {
            put_u64(out, number);
        }
        out.push(u8::from(self.is_replicated));
        put_bytes(out, &self.vote);
        let sum = crc32c::crc32c(out);
        out.extend_from_slice(&sum.to_le_bytes());
        out.resize(out.len().next_multiple_of(SECTOR), 0);
    }
}

/// Progress file of an open log.
#[derive(Debug)]
pub(super) struct ProgressFile {
    file: File,
    pub(super) progress: Progress,
    bytes: Vec<u8>,
    is_synced: bool,
}

impl ProgressFile {
    /// Whether the files of another log have taken the place of those at `log`.
    pub(super) fn is_replaced(&self, log: &Path) -> bool {
        self.file.is_replaced_at(&progress_path(log))
    }

    /// Opens or creates the file of the log at `log`, and makes `progress` its durable content.
    pub(super) fn begin(log: &Path, progress: Progress) -> io::Result<Self> {
        let path = progress_path(log);
        // An existing file is changed in place, which needs no space and keeps its owner. That fails for an unreadable
        // page.
        let existing = rivven_disk::read(&path, MAX_BYTES).and_then(|_| File::change(&path));
        let file = existing.or_else(|_| {
            rivven_disk::replace(&path, &[], 0o600)?;
            File::change(&path)
        })?;
        let mut file = Self {
            file,
            progress,
            bytes: Vec::new(),
            is_synced: false,
        };
        file.write()?;
        file.sync()?;
        Ok(file)
    }

    /// Writes [`Self::progress`] to the page cache.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.progress.encode(&mut self.bytes);
        self.is_synced = false;
        self.file.write_all_at(&self.bytes, 0)
    }

    /// Syncs the file, if it was written since the last sync.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if !self.is_synced {
            self.file.sync_data()?;
            self.is_synced = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_pinned_and_no_flipped_bit_gives_another_progress() {
        let progress = Progress {
            ended_journals: 1,
            journal: Extent {
                id: 2,
                frames: 3,
                blocks: 4,
            },
            is_replicated: true,
            vote: b"vote".to_vec(),
        };
        let mut bytes = Vec::new();
        progress.encode(&mut bytes);
        let numbers = [1_u64, 2, 3, 4].map(u64::to_le_bytes).concat();
        let content = [&b"RVNPROG\0"[..], &numbers, b"\x01\x04\0\0\0\0\0\0\0vote"].concat();
        let mut expected = [&content[..], &crc32c::crc32c(&content).to_le_bytes()].concat();
        let used = expected.len();
        expected.resize(512, 0);
        assert_eq!(bytes, expected);
        assert_eq!(Progress::decode(&bytes).unwrap(), progress);
        for bit in 0..used * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Progress::decode(&damaged).is_err(), "bit {bit}");
        }
    }
}
