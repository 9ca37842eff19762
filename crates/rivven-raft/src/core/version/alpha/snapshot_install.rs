//! Passes received snapshots to the core: one at a time, and only if the log lacks their last entry.

use std::sync::Arc;

use openraft::{
    Raft,
    errors::RaftError,
    raft::{AppendEntriesRequest, AppendEntriesResponse},
    storage::RaftStateMachine,
};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{
    state::snapshot::SnapshotData,
    types::{LogId, Snapshot, TypeConfig, Vote},
};

#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotInstaller {
    /// Held while the core installs a snapshot.
    installing: Arc<Mutex<()>>,
}

impl SnapshotInstaller {
    /// The core forgets the ids of the entries in a snapshot at once, but queues the installation behind an earlier
    /// one. It would panic if it came to apply such an entry in between, so a snapshot waits here for its predecessor.
    pub(crate) async fn turn(&self) -> InstallTurn {
        InstallTurn {
            _installing: Arc::clone(&self.installing).lock_owned().await,
        }
    }
}

pub(crate) struct InstallTurn {
    _installing: OwnedMutexGuard<()>,
}

impl InstallTurn {
    pub(crate) async fn install(
        self,
        raft: Raft<TypeConfig, impl RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>>,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<Vote, RaftError<TypeConfig>> {
        if let Some(last) = snapshot.meta.last_log_id
            && let Some(answer) = answer_from_log(&raft, vote, last).await?
        {
            return Ok(answer);
        }
        Ok(raft.install_full_snapshot(vote, snapshot).await?.vote)
    }
}

/// Answers a snapshot like a heartbeat if the log has its `last` entry, and so all earlier ones (Raft, section 5.3).
///
/// An installation would move the core's record of written entries back to `last`. The core would not apply the entries
/// behind it until a new one arrives, or fail an assertion.
async fn answer_from_log(
    raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    vote: Vote,
    last: LogId,
) -> Result<Option<Vote>, RaftError<TypeConfig>> {
    let own = raft.with_raft_state(move |state| state.log_ids.get(last.index));
    if own.await? != Some(last) {
        return Ok(None);
    }
    let heartbeat = AppendEntriesRequest {
        vote,
        prev_log_id: Some(last),
        entries: Vec::new(),
        leader_commit: Some(last),
    };
    Ok(match raft.append_entries(heartbeat).await? {
        AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => Some(vote),
        AppendEntriesResponse::HigherVote(higher) => Some(higher),
        AppendEntriesResponse::Conflict => None,
    })
}
