//! One file of the journal: its name, the encoding of its entries, and which entries are valid after a crash.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use bytes::{Buf as _, BufMut as _, Bytes};
use rivven_cluster::{
    TopicId,
    disk::{self, File},
};
use rivven_types::internal::ensure_invariant;

use crate::{
    Batch,
    segments::{frame::checksum, reader::read_sectors},
    store::Key,
};

/// Journal entry: a replica and one of its batches.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Key,
    /// The batch, or `None` if this is a *reset entry*. A reset entry invalidates all earlier entries of the replica.
    pub(super) batch: Option<Batch>,
}

impl Entry {
    pub(super) const fn of_batch(key: Key, batch: Batch) -> Self {
        Self {
            key,
            batch: Some(batch),
        }
    }

    pub(super) const fn reset(key: Key) -> Self {
        Self { key, batch: None }
    }
}

/// Size of an entry without its batch.
pub(super) const PREFIX_BYTES: usize = 36;

/// Path of the journal's directory within the directory `store`.
pub(super) fn dir_in(store: &Path) -> PathBuf {
    store.join("journal")
}

/// Name of a journal file, which consists of a number and a salt.
///
/// The salt goes into the checksum of each entry in the file. Users do not know the salt, so they cannot craft a record
/// whose bytes recovery would mistake for a journal entry.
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

    /// Encodes `entries` as one commit that will be written at `position`. The file must be synced up to `position`.
    pub(super) fn encode(self, position: u64, entries: &[Entry]) -> Vec<u8> {
        let size = |batch: &Option<Batch>| batch.as_ref().map_or(0, |batch| batch.bytes().len());
        let mut out = Vec::with_capacity(
            entries
                .iter()
                .map(|entry| PREFIX_BYTES + size(&entry.batch))
                .sum(),
        );
        for Entry { key, batch } in entries {
            let (topic, partition) = key;
            let start = out.len();
            out.put_u32_le(0);
            out.put_u32_le(u32::try_from(size(batch)).unwrap_or(u32::MAX));
            out.put_u64_le(topic.0);
            out.put_u32_le(*partition);
            out.put_u64_le(batch.as_ref().map_or(0, Batch::end));
            out.put_u64_le(position);
            debug_assert_eq!(
                out.len() - start,
                PREFIX_BYTES,
                "recovery reads a prefix of this size"
            );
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

/// Result of decoding one part of a journal file.
#[derive(Debug)]
pub(super) enum Found {
    Entry(Entry),
    /// Damaged batch.
    LostBatch {
        key: Key,
        /// Offset after the last record of the batch.
        end: u64,
    },
    /// Unreadable or missing bytes, which may have held entries of any replica.
    LostBytes,
}

/// Content of a journal file, excluding any torn write at its end.
///
/// # Terms
///
/// - A *commit* is one write and one sync of entries. It begins only after the previous commit was synced.
/// - Each entry has a *prefix*, which holds the position at which the entry's commit begins. An intact prefix thus
///   proves that the file was synced up to that position.
/// - The *known end* is the position up to which the file was synced according to `journal.list`.
/// - The *synced end* is the highest position that an entry or `journal.list` proves to be synced.
/// - A *fault* is a part that cannot be read: [`Found::LostBatch`] or [`Found::LostBytes`].
///
/// # Cases of recovery
///
/// After a power cut, any subset of the last commit's sectors may be on the disk, and all earlier bytes are unchanged.
/// So the position of a fault shows whether the fault is a torn write or damage.
///
/// | Case | Found | Meaning | Result |
/// |---|---|---|---|
/// | clean end | no fault from the synced end on, then only zeroes | the last commit is whole | all entries count |
/// | torn write | a fault at or after the synced end | the last commit was interrupted, and never acknowledged | the content ends before that fault |
/// | damaged batch | an intact prefix without an intact batch, before the synced end | one replica has lost durable records | [`Found::LostBatch`] |
/// | damaged prefix | bytes that are no entry, before the synced end | any replica may have lost durable records | [`Found::LostBytes`] |
/// | cut short | the entries end before the known end | durable entries were removed or zeroed | [`Found::LostBytes`] |
///
/// Every file ends with either a clean end or a torn write. The other three cases may occur before that. Entries after
/// damage are still valid. Entries after a torn write are discarded even if they are intact, because they would leave a
/// gap in their replica.
///
/// Damage to the last commit looks like a torn write, unless that commit lies before the known end.
pub(super) struct Content {
    pub(super) parts: Vec<Found>,
    /// Position up to which the file is known to be synced.
    pub(super) synced_end: u64,
    /// Bytes of the valid entries after `synced_end`. They belong to the last commit, whose sync may have failed, so
    /// recovery writes and syncs them again.
    pub(super) unsynced: Vec<u8>,
}

impl Content {
    /// Reads a journal file that is known to be synced at least up to `known_end`.
    pub(super) fn read(file: &File, name: Name, known_end: u64) -> io::Result<Self> {
        let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
        read_sectors(file, &mut bytes, 0)?;
        let mut scan = Scan::of(name.salt, &bytes);
        scan.extend_to(usize::try_from(known_end).map_err(io::Error::other)?);

        let end = match scan.ending() {
            Ending::Clean => scan.end,
            Ending::TornWrite { at } => at,
        };
        ensure_invariant(scan.synced_end <= end, "recovery must keep all synced bytes")?;
        let kept = scan.parts.into_iter().filter(|part| part.at < end);
        // The bytes after `synced_end` may exist only in the page cache. Return them, so that the caller can write them
        // again and sync them.
        let unsynced = bytes.get(scan.synced_end..end).unwrap_or_default();
        Ok(Self {
            parts: kept.map(|part| part.found).collect(),
            synced_end: scan.synced_end as u64,
            unsynced: unsynced.to_vec(),
        })
    }
}

/// How a journal file ends. See [`Content`].
#[derive(Debug)]
enum Ending {
    Clean,
    TornWrite {
        /// Position of the first unreadable part of the last commit.
        at: usize,
    },
}

/// One entry or one unreadable range of a journal file, with its position.
struct Part {
    at: usize,
    found: Found,
}

/// All parts of a journal file, before the unreadable parts are classified as a torn write or as damage.
#[derive(Default)]
struct Scan {
    /// Entries and unreadable ranges of the file, sorted by position.
    parts: Vec<Part>,
    /// File position up to which the file has been scanned, which is the end of the last item in `parts`.
    end: usize,
    /// Position up to which the file is proven to be synced. At most `end`.
    synced_end: usize,
}

impl Scan {
    fn of(salt: u64, bytes: &[u8]) -> Self {
        // The writer pads the file with zeroes ahead of its commits, so scan only up to the last non-zero byte. An
        // entry may end with zeroes too, so the last entry may reach beyond `used`.
        let used = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        let mut scan = Self::default();
        while scan.end < used {
            match decode(salt, bytes, scan.end) {
                Some(entry) => scan.add_entry(entry),
                None => scan.skip_byte(),
            }
        }
        scan
    }

    fn add_entry(&mut self, entry: Decoded) {
        let at = self.end;
        self.parts.push(Part {
            at,
            found: entry.found,
        });
        // A commit begins only after the previous commit was synced. So this entry proves that the file was synced up
        // to `entry.commit`, the position at which its commit begins.
        //
        // That position should never lie after `at`, the entry's own position. But it was read from the disk and could
        // be wrong, so clamp it instead of asserting.
        self.synced_end = self.synced_end.max(entry.commit.min(at));
        self.end += entry.size;
    }

    /// Skips one byte at which no intact entry begins. A damaged entry's size field cannot be trusted, so the scan
    /// searches for the next entry byte by byte. Consecutive skipped bytes form one `LostBytes` part.
    fn skip_byte(&mut self) {
        let continues_a_loss = self
            .parts
            .last()
            .is_some_and(|part| matches!(part.found, Found::LostBytes));
        if !continues_a_loss {
            self.add_lost_bytes();
        }
        self.end += 1;
    }

    fn add_lost_bytes(&mut self) {
        self.parts.push(Part {
            at: self.end,
            found: Found::LostBytes,
        });
    }

    /// Extends the scan result to `known_end`, the position up to which the file was synced according to
    /// `journal.list`. If the entries end earlier, the missing bytes count as lost.
    fn extend_to(&mut self, known_end: usize) {
        let is_cut_short = self.end < known_end;
        if is_cut_short {
            self.add_lost_bytes();
            self.end = known_end;
        }
        self.synced_end = self.synced_end.max(known_end);
    }

    fn ending(&self) -> Ending {
        let mut unsynced = self.parts.iter().filter(|part| part.at >= self.synced_end);
        match unsynced.find(|part| !matches!(part.found, Found::Entry(_))) {
            Some(fault) => Ending::TornWrite { at: fault.at },
            None => Ending::Clean,
        }
    }
}

/// Journal entry whose fixed-size prefix is intact. The batch after the prefix may be damaged.
struct Decoded {
    found: Found,
    /// Size of the entry in bytes, including its fixed-size prefix.
    size: usize,
    /// File position at which the commit that wrote this entry begins. A commit is one write and one sync of entries.
    commit: usize,
}

/// Decodes the journal entry that begins at `at`. Returns `None` unless an intact fixed-size prefix of an entry begins
/// there.
fn decode(salt: u64, bytes: &[u8], at: usize) -> Option<Decoded> {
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
    let found = match batch {
        None if size > 0 => Found::LostBatch { key, end },
        // An entry of size 0 has no batch, and is a reset.
        batch => Found::Entry(Entry { key, batch }),
    };
    Some(Decoded {
        found,
        size: PREFIX_BYTES + size,
        commit,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{batch::Header, conformance::operation::batch};

    #[test]
    fn zeroes_after_the_last_entry_are_a_clean_end_and_other_bytes_a_torn_write() {
        let name = Name { number: 1, salt: 2 };
        let mut bytes = name.encode(0, &[Entry::reset((TopicId(7), 3))]);
        bytes.resize(100, 0);
        let scan = Scan::of(name.salt, &bytes);
        assert_matches!(scan.ending(), Ending::Clean);
        assert_eq!(scan.end, PREFIX_BYTES);
        bytes.push(1);
        let ending = Scan::of(name.salt, &bytes).ending();
        assert_matches!(ending, Ending::TornWrite { at: PREFIX_BYTES });
    }

    /// A batch, a reset, and in a second commit a batch with a key.
    #[test]
    fn version_2_is_written() {
        let key = (TopicId(7), 3);
        let name = Name {
            number: 1,
            salt: 0x0123_4567_89AB_CDEF,
        };
        let first = Entry::of_batch(key, batch(0, 5, &[b"void".to_vec()]));
        let mut bytes = name.encode(0, &[first, Entry::reset(key)]);
        let header = Header {
            offset: 0,
            epoch: rivven_cluster::LeaderEpoch(4),
            time_ms: 6,
            sequence: None,
            count: 1,
        };
        let keyed = Batch::new(header, b"\x07\0\0\x80\x01\x01k\0\0\0v");
        bytes.extend(name.encode(bytes.len() as u64, &[Entry::of_batch(key, keyed)]));
        let golden = name.path(&dir_in(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/2"),
        ));
        assert!(
            bytes == std::fs::read(golden).unwrap(),
            "a changed format needs a new version"
        );
    }
}
