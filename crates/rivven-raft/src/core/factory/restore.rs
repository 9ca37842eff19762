//! Restores the state from a snapshot before the Raft core starts.

use std::{io, sync::Arc};

use openraft::storage::RaftLogStorage;
use rivven_raft_client::StartError;
use rivven_raft_store::SnapshotStore;
use rivven_types::{Explanation, codes};

use super::{CoreFactory, ended, storage};
use crate::{
    core::{adapter::AppliedPosition, snapshot_repair::SnapshotRepair},
    state::{applied::Shared, snapshot::Snapshots},
    types::{TypeConfig, codec::LogCodec},
};

/// Maximum number of snapshots that a starting node fetches from peers. If none of them is usable, the start fails.
const MAX_FETCHED: usize = 3;

/// Source of the snapshots that a starting node tries to restore.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The snapshots were already in the data directory, and may be the only copy of the state.
    Stored,
    /// The snapshot has just been fetched from a peer.
    Fetched,
}

/// Result of [`restore_newest`].
#[derive(Default)]
struct Restored {
    at: AppliedPosition,
    /// Path of the newest intact snapshot that this program cannot decode, and the reason.
    not_understood: Option<String>,
}

impl CoreFactory {
    /// Restores the newest usable snapshot, and checks that the log continues from it. If there is a gap between
    /// snapshot and log, fetches a snapshot from a peer. Returns the log position of the restored snapshot.
    pub(super) async fn restore_state<L>(
        &self,
        log: &mut L,
        snapshots: &SnapshotStore<TypeConfig, LogCodec>,
    ) -> Result<AppliedPosition, StartError>
    where
        L: RaftLogStorage<TypeConfig>,
    {
        let Restored {
            mut at,
            not_understood,
        } = self.restore_newest(Origin::Stored).await?;
        let explain = |error| match (error, &not_understood) {
            (StartError::NoSnapshot { .. }, Some(cause)) => {
                let explanation = Explanation::new(codes::SNAPSHOT_NOT_UNDERSTOOD, cause)
                    .with_remedy("the file is intact and unchanged, run the release that wrote it");
                StartError::storage(explanation.clone(), io::Error::other(explanation))
            }
            (error, _) => error,
        };
        let repair = SnapshotRepair {
            transport: &self.transport,
            group: self.scope.group(),
            peers: &self.peers,
            snapshots,
        };
        let mut fetched = 0;
        while let Some(gap) = snapshots.gap(&log.get_log_state().await.map_err(storage)?) {
            if fetched == MAX_FETCHED {
                return Err(explain(StartError::NoSnapshot { gap: gap.to_string() }));
            }
            fetched += 1;
            repair.run(log, &gap).await.map_err(explain)?;
            at = self.restore_newest(Origin::Fetched).await?.at;
        }
        snapshots.reconcile(log).await.map_err(storage)?;
        Ok(at)
    }

    async fn restore_newest(&self, origin: Origin) -> Result<Restored, StartError> {
        let shared = Arc::clone(&self.shared);
        let kept = self.snapshots.clone();
        let restore = move || restore_newest(&shared, &kept, origin);
        let restored = self.scope.group().blocking(restore).await;
        restored.map_err(ended)?.map_err(storage)
    }
}

/// Restores the newest snapshot, or an older snapshot if the newest fails. Leaves the state unchanged if it already
/// includes the snapshot. Blocks.
///
/// If a snapshot cannot be decoded, its source decides what happens to the file:
///
/// - A snapshot from the data directory stays in place if its checksums are correct. It is not damaged, and another
///   release may be able to decode it.
/// - A snapshot that was fetched from a peer is set aside, so that it does not displace the node's own snapshots.
fn restore_newest(shared: &Shared, snapshots: &Snapshots, origin: Origin) -> io::Result<Restored> {
    let mut restored = Restored::default();
    for (meta, data) in snapshots.kept() {
        let error = match shared.decode(&meta, &data) {
            Ok(decoded) => {
                if let Some(decoded) = decoded {
                    shared.restore(&meta, decoded, data.len())?;
                }
                restored.at = AppliedPosition::of(&meta);
                break;
            }
            Err(error) => error,
        };
        tracing::error!(%error, "a snapshot cannot be restored; an older one or that of a peer is tried");
        let intact = (origin == Origin::Stored).then(|| snapshots.skip_if_intact(&data));
        match intact.flatten() {
            Some(path) => {
                restored
                    .not_understood
                    .get_or_insert_with(|| format!("{}: {error}", path.display()));
            }
            None => drop(snapshots.set_aside(&data, &error.to_string())?),
        }
    }
    Ok(restored)
}
