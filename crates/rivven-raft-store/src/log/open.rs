//! Opens a log: creates it atomically, verifies it, and reads its first and last entry.

use std::path::Path;

use openraft::RaftTypeConfig;
use redb::{
    Builder, Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, StorageBackend,
    WriteTransaction,
};
use rivven_disk::File;
use rivven_types::{ClusterId, InstanceId};

use super::{
    checkpoint::JournalState,
    file::{LockMode, LogFile, is_unclosed},
    options::{LogOptions, LogOwner},
    paths::{journal_path, set_aside},
    progress::{Extent, Progress, ProgressFile, progress_path},
    remains::Salvage,
    replay::{Leftover, replay},
    shared::{PendingCommitted, Shared, State, catch_panic, transact},
    tables::{self, LOG, read_record},
};
use crate::{
    codec::{CodecError, EntryCodec, FieldReader, put_u64},
    error::StoreError,
    log_cache::LogCache,
    record::{self, Record},
};

/// Opens or creates the log file at `path`.
pub(super) fn from_path<C, K>(path: &Path, options: &LogOptions) -> Result<Shared<C>, StoreError>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    let at = |error| StoreError::not_opened(path, error);
    if !rivven_disk::exists(path).map_err(at)? {
        // They belong to an earlier log at this path.
        rivven_disk::remove(&progress_path(path)).map_err(at)?;
        set_aside(&journal_path(path)).map_err(at)?;
        create(path, options, |_| Ok(()))?;
    }
    let file = existing_file(path, LockMode::Exclusive)?;
    let activity = file.activity.clone();
    let (mut shared, leftover) = from_backend::<C, K>(file, path, options, Opening::Files)?;
    shared.activity = activity;
    let vote = shared.state().vote.clone();
    let vote = vote.map(|vote| record::sealed(Record::Vote, |out| K::encode_vote(&vote, out)));
    let progress = Progress {
        ended_journals: shared.ended_journals,
        journal: Extent::default(),
        is_replicated: Progress::read(path).is_some_and(|before| before.is_replicated),
        vote: vote.unwrap_or_default(),
    };
    *shared.progress() = Some(ProgressFile::begin(path, progress).map_err(at)?);
    leftover.remove(path).map_err(at)?;
    Ok(shared)
}

/// Creates a log with the records that `fill` adds.
///
/// It is created under a temporary name and renamed when it is complete. An empty or partial file at `path` is
/// therefore damage, not a new log.
pub(super) fn create(
    path: &Path,
    options: &LogOptions,
    fill: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<(), StoreError> {
    let at = |error| StoreError::not_opened(path, error);
    let unfinished = path.with_extension("new");
    rivven_disk::remove(&unfinished).map_err(at)?;
    let file = LogFile::open(&unfinished, LockMode::Exclusive, |path| {
        File::create_new(path, 0o600)
    })?;
    catch_panic(path, || {
        let created = builder(options).create_with_backend(file);
        let db = created.map_err(|error| StoreError::from_open(path, error))?;
        transact(&db, path, |txn| initialise(txn, options).and_then(|()| fill(txn)))?;
        db.close().map_err(|error| StoreError::from_open(path, error))
    })?;
    rivven_disk::rename(&unfinished, path).map_err(at)
}

/// Opens the file of a log that must exist.
pub(super) fn existing_file(path: &Path, mode: LockMode) -> Result<LogFile, StoreError> {
    let at = |error| StoreError::not_opened(path, error);
    if !rivven_disk::exists(path).map_err(at)? {
        let path = path.to_path_buf();
        return Err(StoreError::Missing { path });
    }
    let file = match mode {
        LockMode::Exclusive => LogFile::open(path, mode, File::change)?,
        LockMode::Shared => LogFile::open(path, mode, File::open)?,
    };
    if file.len().map_err(|error| at(error.into()))? == 0 {
        return Err(StoreError::Damaged {
            path: path.to_path_buf(),
            detail: "the file is empty".into(),
        });
    }
    Ok(file)
}

/// Kind of log that is opened.
#[derive(Clone, Copy)]
pub(super) enum Opening<'a> {
    /// Log in a custom backend, without a journal. An empty backend becomes a new log.
    Backend,
    /// Log with a journal and a progress file beside it.
    Files,
    /// As `Files`, but the log continues without the frames from a damage on.
    Salvage(&'a Salvage),
}

/// Opens the log in `backend`.
pub(super) fn from_backend<C, K>(
    backend: impl StorageBackend,
    path: &Path,
    options: &LogOptions,
    opening: Opening<'_>,
) -> Result<(Shared<C>, Leftover), StoreError>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    let is_unclosed = is_unclosed(&backend).map_err(|error| StoreError::not_opened(path, error))?;
    catch_panic(path, || {
        let opened = builder(options).create_with_backend(backend);
        let db = opened.map_err(|error| StoreError::from_open(path, error))?;
        let tables = || Ok::<_, redb::Error>(db.begin_read()?.list_tables()?.count());
        let is_backend = matches!(opening, Opening::Backend);
        if is_backend && tables().map_err(|error| StoreError::from_redb(path, error))? == 0 {
            transact(&db, path, |txn| initialise(txn, options))?;
        }
        let owner = check_owner(&db, path, options.owner.as_ref())?;
        let leftover = match opening {
            Opening::Backend => refuse_journal(&db, path).map(|()| Leftover::Applied)?,
            Opening::Files => replay(&db, path, is_unclosed)?,
            Opening::Salvage(salvage) => {
                salvage.keep_readable::<C, K>(&db, path)?;
                Leftover::Unexplained
            }
        };
        let state = load::<C, K>(&db, path, owner)?;
        let journal = (!is_backend).then(|| journal_path(path));
        let ended = JournalState::read(&db, path)?.ended;
        Ok((
            Shared::new(path.to_path_buf(), journal, ended, db, state),
            leftover,
        ))
    })
}

/// Returns an error if a part of the log is in a journal, which a custom backend does not have.
fn refuse_journal(db: &Database, path: &Path) -> Result<(), StoreError> {
    if JournalState::read(db, path)?.current.is_some() {
        let path = journal_path(path);
        return Err(StoreError::Missing { path });
    }
    Ok(())
}

/// redb does not verify pages when it reads them, and silently rolls back a damaged newest transaction. Only the
/// integrity check at open detects either (`docs/formats/disk.md`).
fn builder(options: &LogOptions) -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(options.cache_bytes);
    builder.set_check_integrity_on_open(true);
    builder
}

/// Creates the tables and the owner record of an empty log.
fn initialise(txn: &WriteTransaction, options: &LogOptions) -> Result<(), redb::Error> {
    drop(txn.open_table(LOG)?);
    tables::put(txn, Record::Owner, Some(&owner_record(options.owner.as_ref())))
}

/// Loads the first and last entry, the vote, and the committed and purged ids.
fn load<C, K>(db: &Database, path: &Path, owner: Option<LogOwner>) -> Result<State<C>, StoreError>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    let purged = read_record(db, path, Record::Purged, K::decode_log_id)?;
    let committed = read_record(db, path, Record::Committed, K::decode_log_id)?;
    let vote = read_record(db, path, Record::Vote, K::decode_vote)?;
    let is_incomplete = read_record(db, path, Record::Incomplete, |_| Ok(()))?.is_some();

    let cache = match read_edges(db, path)? {
        None => LogCache::new(
            purged.clone(),
            purged.map_or(0, |id| id.index.saturating_add(1)),
            None,
        ),
        Some(Edges {
            first,
            last,
            last_record,
            count,
        }) => {
            // Entries must be contiguous and start right after the purged ones.
            let expected = purged.as_ref().map_or(first, |id| id.index.saturating_add(1));
            if first > expected || last.saturating_sub(first).saturating_add(1) != count {
                let detail = format!("it has {count} entries where {expected} to {last} should be");
                let path = path.to_path_buf();
                return Err(StoreError::Damaged { path, detail });
            }
            let (last, _) = record::split_entry::<C, K>(last, &last_record)
                .map_err(|error| StoreError::from_record(path, Record::Entry(last), error))?;
            LogCache::new(purged, first, Some(last))
        }
    };
    Ok(State {
        cache,
        vote,
        committed,
        owner,
        is_incomplete,
        appends: 0,
        in_redb: 0,
        spare: Vec::new(),
        pending_committed: PendingCommitted::default(),
    })
}

struct Edges {
    first: u64,
    last: u64,
    last_record: Vec<u8>,
    count: u64,
}

fn read_edges(db: &Database, path: &Path) -> Result<Option<Edges>, StoreError> {
    let read = || -> Result<Option<Edges>, redb::Error> {
        let log = db.begin_read()?.open_table(LOG)?;
        let count = log.len()?;
        let (Some((first, _)), Some((last, record))) = (log.first()?, log.last()?) else {
            return Ok(None);
        };
        Ok(Some(Edges {
            first: first.value(),
            last: last.value(),
            last_record: record.value().to_vec(),
            count,
        }))
    };
    read().map_err(|error| StoreError::from_redb(path, error))
}

/// Encodes the owner record; its content is empty for a log without an owner.
fn owner_record(owner: Option<&LogOwner>) -> Vec<u8> {
    record::sealed(Record::Owner, |out| {
        if let Some(LogOwner {
            cluster,
            node,
            instance,
        }) = owner
        {
            out.extend_from_slice(&cluster.to_bytes());
            put_u64(out, *node);
            out.extend_from_slice(&instance.to_bytes());
        }
    })
}

fn check_owner(
    db: &Database,
    path: &Path,
    expected: Option<&LogOwner>,
) -> Result<Option<LogOwner>, StoreError> {
    let decode = |bytes: &[u8]| -> Result<Option<LogOwner>, CodecError> {
        let mut fields = FieldReader::new(bytes);
        if fields.rest().is_empty() {
            return Ok(None);
        }
        let owner = LogOwner {
            cluster: ClusterId::from_bytes(fields.array()?),
            node: fields.u64()?,
            instance: InstanceId::from_bytes(fields.array()?),
        };
        fields.finish()?;
        Ok(Some(owner))
    };
    let found = read_record(db, path, Record::Owner, decode)?.ok_or_else(|| StoreError::Damaged {
        path: path.to_path_buf(),
        detail: "it is a redb file, but not a Raft log".into(),
    })?;
    match (expected, found) {
        (Some(expected), Some(found)) if *expected != found => Err(StoreError::Foreign {
            path: path.to_path_buf(),
            expected: expected.to_string(),
            found: found.to_string(),
        }),
        (_, found) => Ok(found),
    }
}
