//! Options of `snapshot save` that choose the node to ask, and the consistency of the backup.

use std::{path::Path, time::Duration};

use clap::Args;
use rivven_admin::internal::ops;
use rivven_cluster::lifecycle::{BackupKind, BackupNote, BackupRun, BackupVolume};
use rivven_types::codes;

use crate::{
    cli::{args::ChangeArgs, failure::Failure, runtime::block_on},
    client::{ReadLevel, SnapshotStream},
};

/// Timeout for the node's first answer. It is longer than the node's own timeout of 600 s for a snapshot. A slow
/// snapshot therefore times out on the node first, and the node can report the cause.
pub(crate) const SNAPSHOT_TIME: Duration = Duration::from_secs(630);

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Save the asked node's own copy of the data, which needs no quorum. The backup may lack acknowledged writes.
    #[arg(long)]
    stale: bool,
    /// Leave out your program's replicated states. Use this to back up the keys if a state cannot be saved.
    #[arg(long)]
    without_states: bool,
    #[command(flatten)]
    ask: ChangeArgs,
}

impl SourceArgs {
    /// Fails if `dir` lies below an absent volume that earlier backups went to. A stale backup has no quorum to ask.
    pub(super) fn check_volume(&self, dir: &Path) -> Result<(), Failure> {
        if self.stale {
            return Ok(());
        }
        let volume = BackupVolume::of(dir, None);
        block_on(async {
            let mut client = self.ask.client().await?;
            let mut result = Ok(());
            for (key, error) in volume.forbidden_keys() {
                match client.get(&key, ReadLevel::Linearizable).await {
                    Ok(None) => continue,
                    Ok(Some(_)) => result = Err(Failure::of(&error)),
                    // The request for the backup is refused too, and names the right that it needs.
                    Err(error) if error.code() == codes::KEY_NOT_GRANTED => {}
                    Err(error) => result = Err(error.into()),
                }
                break;
            }
            if let Some((key, value)) = volume.entry().filter(|_| result.is_ok()) {
                // The next run repeats a failure.
                drop(client.put(&key, value.into()).await);
            }
            client.close().await;
            result
        })
    }

    /// Tells the cluster of the backup at `place`, so that it knows its age. The backup is good without that, so a failure is
    /// ignored.
    pub(super) fn note(&self, place: &Path, run: &BackupRun) {
        if self.stale || run.failure.is_some() || self.without_states {
            return;
        }
        let note = BackupNote::new(BackupKind::Keys, None, place, None).after(None, Some(run));
        let value = serde_json::to_vec(&note).unwrap_or_default();
        drop(block_on(async {
            let mut client = self.ask.client().await?;
            let stored = client.put(&note.key(), value.into()).await;
            client.close().await;
            Ok(stored?)
        }));
    }

    /// Starts to receive the backup.
    pub(super) async fn open(&self) -> Result<SnapshotStream, Failure> {
        let client = self.ask.client().await?.with_timeout(SNAPSHOT_TIME);
        let request = ops::Snapshot {
            consistency: self.stale.then_some(ReadLevel::Stale),
            without_states: self.without_states,
            available: false,
        };
        Ok(client.snapshot(request).await?)
    }
}
