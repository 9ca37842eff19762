//! Restores the state from a snapshot before a core starts.

use std::{io, sync::Arc};

use openraft::storage::RaftLogStorage;
use rivven_raft_proto::StartError;
use rivven_raft_store::SnapshotStore;

use super::{CoreFactory, ended, storage};
use crate::{
    core::{adapter::AppliedPosition, snapshot_repair::SnapshotRepair},
    state::{applied::Shared, snapshot::Snapshots},
    types::{TypeConfig, codec::LogCodec},
};

/// Maximum number of snapshots fetched from peers during one start, if each of them proves useless.
const MAX_FETCHED: usize = 3;

/// Origin of the snapshots that a start tries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// They were in the data directory, and may be the only copy of the state.
    Stored,
    /// A peer has just sent its own.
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
    /// Restores the newest usable snapshot and checks that the log continues from it; otherwise fetches one from a
    /// peer. Returns the position of the snapshot.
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
            (StartError::NoSnapshot { .. }, Some(cause)) => StartError::Storage {
                code: "snapshot-not-understood",
                cause: io::Error::other(format!(
                    "{cause}; the file is intact and unchanged, run the release that wrote it"
                )),
            },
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

/// Restores the newest snapshot, or an older one if that fails. Skipped if the state is already as far. Blocks.
///
/// A stored snapshot with correct checksums is not damaged, so it stays for a release that can decode it. A fetched one
/// is set aside, so that it does not displace the stored ones.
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
