//! Read-only checks of a log file: [`verify`] and [`inspect`].

use std::{
    fmt,
    io::{self, Write},
    ops::RangeBounds,
    path::{Path, PathBuf},
    sync::Arc,
};

use openraft::{
    RaftTypeConfig,
    entry::RaftEntry,
    type_config::alias::{LogIdOf, VoteOf},
};
use redb::backends::InMemoryBackend;

use super::{
    LogOptions, LogOwner, RedbLogReader,
    open::{self, Opening},
    overlay::Overlay,
    remains::Salvage,
    shared::Shared,
};
use crate::{codec::EntryCodec, error::StoreError};

/// Encoded bytes of the entries read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Result of [`verify`] for an intact log.
#[non_exhaustive]
pub struct LogReport<C: RaftTypeConfig> {
    /// Path of the log.
    pub path: PathBuf,
    /// File size in bytes.
    pub file_bytes: u64,
    /// Owner of the log, if it has one.
    pub owner: Option<LogOwner>,
    /// Vote of the node, if it has voted.
    pub vote: Option<VoteOf<C>>,
    /// Last entry known to be committed. After a crash it may be older than the last committed entry.
    pub committed: Option<LogIdOf<C>>,
    /// Last purged entry.
    pub purged: Option<LogIdOf<C>>,
    /// Id of the oldest entry.
    pub first: Option<LogIdOf<C>>,
    /// Id of the newest entry.
    pub last: Option<LogIdOf<C>>,
    /// Number of entries, all of which were decoded.
    pub entries: u64,
}

impl<C: RaftTypeConfig> fmt::Debug for LogReport<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<C: RaftTypeConfig> fmt::Display for LogReport<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "log        {}", self.path.display())?;
        writeln!(f, "bytes      {}", self.file_bytes)?;
        match &self.owner {
            Some(owner) => writeln!(f, "owner      {owner}")?,
            None => writeln!(f, "owner      none")?,
        }
        match &self.vote {
            Some(vote) => writeln!(f, "vote       {vote}")?,
            None => writeln!(f, "vote       none")?,
        }
        for (name, id) in [
            ("purged", &self.purged),
            ("first", &self.first),
            ("last", &self.last),
            ("committed", &self.committed),
        ] {
            match id {
                Some(id) => writeln!(f, "{name:<10} {id}")?,
                None => writeln!(f, "{name:<10} none")?,
            }
        }
        writeln!(f, "entries    {}", self.entries)
    }
}

/// Verifies a log without changing it: every page and checksum is checked, every entry decoded, and no index may be
/// missing.
///
/// If the log was not closed cleanly, it is repaired in memory, as the next start would repair the file. Blocks for
/// about a second per million entries.
///
/// # Errors
/// [`StoreError::Locked`] while a node has the log open; otherwise the first fault found. The file is never changed.
pub fn verify<C, K>(path: impl AsRef<Path>) -> Result<LogReport<C>, StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    verify_each::<C, K>(path, |_| ())
}

/// Like [`verify`], and passes every entry to `each`, oldest first.
///
/// # Errors
/// As [`verify`]. All entries before the first damage have been passed by then.
pub fn verify_each<C, K>(
    path: impl AsRef<Path>,
    mut each: impl FnMut(&C::Entry),
) -> Result<LogReport<C>, StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    let opened = open_read_only::<C, K>(path.as_ref(), Opening::Files)?;
    walk::<C, K>(&opened, .., |entry| {
        each(entry);
        Ok(())
    })
}

/// Like [`verify_each`], for the log as [`salvage`](super::salvage()) would leave it if it is damaged. Reads it twice.
///
/// # Errors
/// As [`verify`], but for damage only if a salvage is impossible.
pub fn verify_salvage<C, K>(
    path: impl AsRef<Path>,
    mut each: impl FnMut(&C::Entry),
) -> Result<(LogReport<C>, LogCondition), StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    let path = path.as_ref();
    let (opened, condition) = match open_verified::<C, K>(path, Opening::Files) {
        Ok(opened) if opened.0.state().is_incomplete => (opened, LogCondition::Incomplete),
        Ok(opened) => (opened, LogCondition::Whole),
        Err(damage) if damage.is_damage() => match Salvage::of::<C, K>(path) {
            Ok(salvage) => (
                open_salvaged::<C, K>(path, &salvage)?,
                LogCondition::Damaged(damage),
            ),
            Err(_no_vote) => return Err(damage),
        },
        Err(error) => return Err(error),
    };
    let report = walk::<C, K>(&opened, .., |entry| {
        each(entry);
        Ok(())
    })?;
    Ok((report, condition))
}

/// Condition of a log that [`verify_salvage`] has read.
#[derive(Debug)]
#[non_exhaustive]
pub enum LogCondition {
    /// The log has all entries that it has acknowledged.
    Whole,
    /// The log was salvaged, and may still lack entries that it has acknowledged.
    Incomplete,
    /// The log cannot be opened before it is salvaged.
    Damaged(StoreError),
}

/// Writes a readable dump of a log to `out`: one line per entry in `range`, then the report of [`verify`].
///
/// # Errors
/// As [`verify`], and [`StoreError::Open`] if writing to `out` fails. All entries before the first damage have been
/// written by then.
pub fn inspect<C, K>(
    path: impl AsRef<Path>,
    range: impl RangeBounds<u64>,
    out: &mut dyn Write,
) -> Result<LogReport<C>, StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    let path = path.as_ref();
    let at = |error: io::Error| StoreError::Open {
        path: path.to_path_buf(),
        source: error.into(),
    };
    let report = walk::<C, K>(&open_read_only::<C, K>(path, Opening::Files)?, range, |entry| {
        writeln!(out, "{entry}").map_err(at)
    })?;
    write!(out, "{report}").map_err(at)?;
    Ok(report)
}

/// Log that is opened through an overlay, and the size of its file.
type Opened<C> = (Arc<Shared<C>>, u64);

fn open_read_only<C, K>(path: &Path, opening: Opening<'_>) -> Result<Opened<C>, StoreError>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    let (overlay, file_bytes) = Overlay::open(path)?;
    let (shared, _) = open::from_backend::<C, K>(overlay, path, &LogOptions::default(), opening)?;
    Ok((Arc::new(shared), file_bytes))
}

fn open_verified<C, K>(path: &Path, opening: Opening<'_>) -> Result<Opened<C>, StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    let opened = open_read_only::<C, K>(path, opening)?;
    walk::<C, K>(&opened, .., |_| Ok(()))?;
    Ok(opened)
}

/// Opens the readable part of a damaged log, which is empty if its database is damaged.
fn open_salvaged<C, K>(path: &Path, salvage: &Salvage) -> Result<Opened<C>, StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    match open_verified::<C, K>(path, Opening::Salvage(salvage)) {
        Err(error) if error.is_damage() => {
            let empty = InMemoryBackend::new();
            let options = LogOptions::default();
            let (shared, _) = open::from_backend::<C, K>(empty, path, &options, Opening::Backend)?;
            shared.state().vote = salvage.vote::<C, K>();
            Ok((Arc::new(shared), 0))
        }
        opened => opened,
    }
}

/// Passes the entries of a log that are in `shown` to `show`; other entries are only checked.
fn walk<C, K>(
    (shared, file_bytes): &Opened<C>,
    shown: impl RangeBounds<u64>,
    mut show: impl FnMut(&C::Entry) -> Result<(), StoreError>,
) -> Result<LogReport<C>, StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    let path = shared.path.as_path();
    let mut report = {
        let state = shared.state();
        let log = state.cache.log_state();
        LogReport {
            path: path.to_path_buf(),
            file_bytes: *file_bytes,
            owner: state.owner,
            vote: state.vote.clone(),
            committed: state.committed.clone(),
            purged: log.last_purged_log_id.clone(),
            first: None,
            last: None,
            entries: 0,
        }
    };
    let mut rest = shared.state().cache.clip(&(0..));
    let reader = RedbLogReader::<C, K>::new(Arc::clone(shared));
    while !rest.is_empty() {
        let entries = reader.read(rest.clone(), CHUNK_BYTES)?;
        if entries.is_empty() {
            let index = rest.start;
            let path = path.to_path_buf();
            return Err(StoreError::MissingEntry { path, index });
        }
        for entry in &entries {
            if shown.contains(&entry.index()) {
                show(entry)?;
            }
            report.first.get_or_insert_with(|| entry.log_id());
            report.last = Some(entry.log_id());
            report.entries = report.entries.saturating_add(1);
        }
        rest.start = rest.start.saturating_add(entries.len() as u64);
    }
    Ok(report)
}
