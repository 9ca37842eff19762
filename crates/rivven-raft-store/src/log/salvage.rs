//! Salvage of a damaged log: keeps its readable part and its vote, and marks it as incomplete.

use std::path::Path;

use openraft::RaftTypeConfig;

use super::{
    file::LockMode,
    inspect::verify,
    open::{self, Opening},
    options::LogOptions,
    paths::{journal_path, set_aside},
    progress::Progress,
    remains::Salvage,
};
use crate::{codec::EntryCodec, error::StoreError};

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
