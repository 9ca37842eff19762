//! [`RedbLogReader`]: reads entries from memory if possible, otherwise from the file.

use std::{
    fmt::{self, Debug},
    io,
    marker::PhantomData,
    ops::{Range, RangeBounds},
    sync::Arc,
};

use futures_util::{Stream, TryStreamExt, stream};
use openraft::{OptionalSend, RaftLogReader, RaftTypeConfig, entry::RaftEntry, type_config::alias::VoteOf};
use redb::{ReadTransaction, ReadableDatabase, ReadableTable as _};

use super::{
    shared::{Shared, catch_panic},
    tables::LOG,
};
use crate::{
    codec::EntryCodec,
    error::StoreError,
    record::{self, Record},
};

/// Upper limit for the encoded bytes of a read that may return fewer entries than requested.
const CHUNK_BYTES: usize = 1 << 20;

/// Reader of the entries and the vote of a [`RedbLogStore`](crate::RedbLogStore).
///
/// The newest entries are in memory, and readable as soon as their append returns. Older entries are read from the
/// file, which verifies their checksums and blocks for the time of the disk access.
pub struct RedbLogReader<C: RaftTypeConfig, K: EntryCodec<C>> {
    shared: Arc<Shared<C>>,
    codec: PhantomData<fn() -> K>,
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> Clone for RedbLogReader<C, K> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.shared))
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> Debug for RedbLogReader<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbLogReader")
            .field("path", &self.shared.path)
            .finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> RedbLogReader<C, K> {
    pub(super) const fn new(shared: Arc<Shared<C>>) -> Self {
        Self {
            shared,
            codec: PhantomData,
        }
    }
}

impl<C, K> RedbLogReader<C, K>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    /// Returns the entries in `range`, limited to about `limit` bytes, but at least one.
    pub(super) fn read(
        &self,
        range: impl RangeBounds<u64>,
        limit: usize,
    ) -> Result<Vec<C::Entry>, StoreError> {
        let mut entries = Vec::new();
        // Taken only to read the file, because a compaction holds this lock for several syncs.
        let mut guard = None;
        let (older, txn) = loop {
            let state = self.shared.state();
            self.shared.check()?;
            if self.shared.is_closed() {
                return Err(self.shared.closed());
            }
            let range = state.cache.clip(&range);
            let older = range.start..range.end.min(state.cache.tail_start()).max(range.start);
            if !older.is_empty() && guard.is_none() {
                drop(state);
                guard = Some(self.shared.db());
                continue;
            }
            // The newest transaction contains all entries that are no longer in memory, because entries leave memory
            // only after their commit. Begun under the state lock, it also matches the memory if entries are truncated
            // or purged meanwhile.
            let begin = || {
                let db = guard.as_deref().and_then(Option::as_ref);
                db.ok_or_else(|| self.shared.closed())?
                    .begin_read()
                    .map_err(|error| StoreError::from_redb(&self.shared.path, error))
            };
            let txn = if older.is_empty() {
                None
            } else {
                Some(self.run_redb(begin)?)
            };
            let mut bytes = 0_usize;
            for (entry, size) in state.cache.slots(&range) {
                if bytes >= limit {
                    break;
                }
                // A limited read that starts in the file returns entries from the file only.
                if txn.is_some() && limit != usize::MAX {
                    break;
                }
                bytes = bytes.saturating_add(size);
                entries.push(entry.clone());
            }
            break (older, txn);
        };
        let Some(txn) = txn else {
            self.shared.metrics.read(entries.len(), 0);
            return Ok(entries);
        };
        let mut from_file = self.run_redb(|| self.read_file(&txn, older, limit))?;
        self.shared.metrics.read(entries.len(), from_file.len());
        from_file.append(&mut entries);
        Ok(from_file)
    }

    /// Reads `range` from the file, which must contain all of it.
    fn read_file(
        &self,
        txn: &ReadTransaction,
        range: Range<u64>,
        limit: usize,
    ) -> Result<Vec<C::Entry>, StoreError> {
        let path = &self.shared.path;
        let table = txn
            .open_table(LOG)
            .map_err(|error| StoreError::from_redb(path, error))?;
        let mut entries = Vec::new();
        let mut bytes = 0_usize;
        let mut expected = range.start;
        let end = range.end;
        for row in table
            .range(range)
            .map_err(|error| StoreError::from_redb(path, error))?
        {
            let (index, value) = row.map_err(|error| StoreError::from_redb(path, error))?;
            if index.value() != expected {
                break;
            }
            let entry = record::unseal_entry::<C, K>(expected, value.value())
                .map_err(|error| StoreError::from_record(path, Record::Entry(expected), error))?;
            entries.push(entry);
            expected = expected.saturating_add(1);
            bytes = bytes.saturating_add(value.value().len());
            if bytes >= limit {
                return Ok(entries);
            }
        }
        if expected == end {
            Ok(entries)
        } else {
            Err(StoreError::MissingEntry {
                path: path.clone(),
                index: expected,
            })
        }
    }

    /// Runs redb code. An error or panic stops the store, because a damaged log must not be read any further.
    fn run_redb<T>(&self, run: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        catch_panic(&self.shared.path, run).map_err(|error| {
            if error.is_previous_io() {
                // The writer has seen the cause and is going to report it.
                return error;
            }
            let cause = self.shared.fail(error);
            StoreError::Poisoned { cause }
        })
    }
}

impl<C, K> RaftLogReader<C> for RedbLogReader<C, K>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<C::Entry>, io::Error> {
        Ok(self.read(range, usize::MAX)?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<C::Entry>, io::Error> {
        Ok(self.read(start..end, CHUNK_BYTES)?)
    }

    /// Reads in chunks, so that a long range is never completely in memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<C::Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let reader = self.clone();
        let range = reader.shared.state().cache.clip(&range);
        let chunks = stream::try_unfold(range, move |mut rest| {
            let chunk = if rest.is_empty() {
                Ok(Vec::new())
            } else {
                reader.read(rest.clone(), CHUNK_BYTES)
            };
            let shared = Arc::clone(&reader.shared);
            async move {
                let chunk = chunk?;
                if rest.is_empty() {
                    return Ok(None);
                }
                // The range existed when the stream started, and a gap in the file would be a `MissingEntry` error: the
                // entries were purged or truncated.
                if chunk.first().map(RaftEntry::index) != Some(rest.start) {
                    let path = shared.path.clone();
                    return Err(StoreError::Overtaken {
                        path,
                        index: rest.start,
                    }
                    .into());
                }
                rest.start = rest.start.saturating_add(chunk.len() as u64);
                Ok::<_, io::Error>(Some((stream::iter(chunk.into_iter().map(Ok)), rest)))
            }
        });
        Box::pin(chunks.try_flatten())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<C>>, io::Error> {
        self.shared.check()?;
        Ok(self.shared.state().vote.clone())
    }
}
