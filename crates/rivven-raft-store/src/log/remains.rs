//! [`Salvage`]: the vote and the frames that remain of a damaged log.

use std::path::Path;

use openraft::{RaftTypeConfig, vote::RaftVote};
use redb::{Database, WriteTransaction};

use super::{
    checkpoint::{JournalState, forget_journal},
    progress::{Progress, progress_path},
    replay,
    shared::transact,
    tables::{put, read_record},
};
use crate::{
    codec::EntryCodec,
    error::StoreError,
    record::{self, Record},
};

/// Facts that survive the damage of a log.
pub(super) struct Salvage {
    /// Record of the vote.
    vote: Vec<u8>,
    ended_journals: u64,
}

impl Salvage {
    pub(super) fn of<C: RaftTypeConfig, K: EntryCodec<C>>(path: &Path) -> Result<Self, StoreError> {
        let progress = Progress::read(path).unwrap_or_default();
        let copy = record::unseal(Record::Vote, &progress.vote).ok();
        let Some(copy) = copy.and_then(|bytes| K::decode_vote(bytes).ok()) else {
            return Err(StoreError::Damaged {
                path: path.to_path_buf(),
                detail: format!("{} has no copy of its vote", progress_path(path).display()),
            });
        };
        // A vote that is not committed binds the node just as well, and does not make it a leader without its entries.
        let vote = C::Vote::from_leader_id(copy.leader_id().clone(), false);
        Ok(Self {
            vote: record::sealed(Record::Vote, |out| K::encode_vote(&vote, out)),
            ended_journals: progress.ended_journals,
        })
    }

    /// Vote of the salvaged log.
    pub(super) fn vote<C: RaftTypeConfig, K: EntryCodec<C>>(&self) -> Option<C::Vote> {
        K::decode_vote(record::unseal(Record::Vote, &self.vote).ok()?).ok()
    }

    /// Moves the frames before the damage to an intact database, and marks it.
    pub(super) fn keep_readable<C: RaftTypeConfig, K: EntryCodec<C>>(
        &self,
        db: &Database,
        path: &Path,
    ) -> Result<(), StoreError> {
        // redb may have a purge whose frame lies after the damage. The frames before the damage must not undo it.
        let purged = read_record(db, path, Record::Purged, K::decode_log_id)?.map(|id| id.index);
        let state = JournalState::read(db, path)?;
        let journal = match state.current.map(|(id, first)| (replay::open(path, id), first)) {
            Some((Ok(file), first)) => Some((file, first)),
            Some((Err(error), _)) if !error.is_damage() => return Err(error),
            Some((Err(_), _)) | None => None,
        };
        transact(db, path, |txn| {
            if let Some((file, first)) = &journal {
                replay::apply_readable(txn, file, *first, purged)?;
            }
            self.mark(txn, state.ended)
        })
    }

    /// Restores the vote, marks the log as incomplete, and ends the journal that the progress file describes.
    pub(super) fn mark(&self, txn: &WriteTransaction, ended: u64) -> Result<(), redb::Error> {
        put(txn, Record::Vote, Some(&self.vote))?;
        put(
            txn,
            Record::Incomplete,
            Some(&record::sealed(Record::Incomplete, |_| ())),
        )?;
        forget_journal(txn, ended.max(self.ended_journals))
    }
}
