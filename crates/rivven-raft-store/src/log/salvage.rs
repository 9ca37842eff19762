//! Salvage of a damaged log: keeps its readable part and its vote, and marks it as incomplete.

use std::path::Path;

use openraft::{RaftTypeConfig, vote::RaftVote};
use redb::{Database, WriteTransaction};

use super::{
    checkpoint::{JournalState, forget_journal},
    file::LockMode,
    inspect::verify,
    open::{self, Opening, journal_path, set_aside},
    options::LogOptions,
    progress::{Progress, progress_path},
    replay,
    shared::transact,
    tables::put,
};
use crate::{
    codec::EntryCodec,
    error::StoreError,
    record::{self, Record},
};

/// Returns whether a node may [`salvage`] the log at `path` by itself: the copy of its vote is intact, and other nodes
/// vote in its group ([`LogMonitor::set_replicated`](super::LogMonitor::set_replicated)).
#[must_use]
pub fn is_refillable(path: impl AsRef<Path>) -> bool {
    Progress::read(path.as_ref()).is_some_and(|progress| progress.is_replicated && !progress.vote.is_empty())
}

/// Makes a damaged log ([`StoreError::is_damage`]) usable again, **without some acknowledged entries**. Blocks.
///
/// The log keeps the entries before a damage in its journal; a damaged database is replaced by an empty one. The vote
/// comes from its copy. Damaged files get the suffix `.damaged`, and replace earlier ones. The log is then
/// [incomplete](super::LogMonitor::is_incomplete). After an interruption it is either that or still damaged.
///
/// # Errors
/// [`StoreError::Damaged`] if the copy of the vote is lost too; nothing was changed then. Errors of the disk.
pub fn salvage<C, K>(path: impl AsRef<Path>, options: &LogOptions) -> Result<(), StoreError>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    let path = path.as_ref();
    let at = |error| StoreError::not_opened(path, error);
    let salvage = Salvage::of::<C, K>(path)?;
    let kept = open::existing_file(path, LockMode::Exclusive)
        .and_then(|file| open::from_backend::<C, K>(file, path, options, Opening::Salvage(&salvage)));
    // A checkpoint can copy a damaged entry to a page with a valid checksum.
    match kept.map(drop).and_then(|()| verify::<C, K>(path).map(drop)) {
        Err(error) if error.is_damage() => {
            set_aside(path).map_err(at)?;
            open::create(path, options, |txn| salvage.mark(txn, 0))?;
        }
        other => other?,
    }
    set_aside(&journal_path(path)).map_err(at)
}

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
    pub(super) fn keep_readable(&self, db: &Database, path: &Path) -> Result<(), StoreError> {
        let state = JournalState::read(db, path)?;
        let journal = match state.current.map(|(id, first)| (replay::open(path, id), first)) {
            Some((Ok(file), first)) => Some((file, first)),
            Some((Err(error), _)) if !error.is_damage() => return Err(error),
            Some((Err(_), _)) | None => None,
        };
        transact(db, path, |txn| {
            if let Some((file, first)) = &journal {
                replay::apply_readable(txn, file, *first)?;
            }
            self.mark(txn, state.ended)
        })
    }

    /// Restores the vote, marks the log as incomplete, and ends the journal that the progress file describes.
    fn mark(&self, txn: &WriteTransaction, ended: u64) -> Result<(), redb::Error> {
        put(txn, Record::Vote, Some(&self.vote))?;
        put(
            txn,
            Record::Incomplete,
            Some(&record::sealed(Record::Incomplete, |_| ())),
        )?;
        forget_journal(txn, ended.max(self.ended_journals))
    }
}
