//! Helpers that save and restore backups.

use std::{collections::BTreeMap, fs::File, io::Write as _, path::Path};

use rivven_raft::{
    Backup, NodeId,
    keys::KvStore,
    recovery::{OfflineError, RestoreAs, Trust, restore_backup},
    storage::PartialDir,
};
use rivven_types::ClusterId;

/// Id of the cluster created by a restore.
pub(crate) const NEW: ClusterId = ClusterId::from_bytes([8; 16]);

pub(crate) async fn save(mut backup: Backup, path: &Path) {
    let mut file = File::create(path).unwrap();
    while let Some(piece) = backup.next().await.unwrap() {
        assert!(piece.len() <= 1 << 20);
        file.write_all(&piece).unwrap();
    }
    file.sync_all().unwrap();
}

pub(crate) fn founder() -> RestoreAs {
    RestoreAs {
        addr: "node9:9093".parse().unwrap(),
        features: BTreeMap::new(),
        at_ms: 1_700_000_000_000,
        in_place: false,
    }
}

/// Restores a backup to the new directory `target`, as node `node_id` of the cluster [`NEW`].
pub(crate) async fn restore(file: &Path, target: &Path, node_id: NodeId) -> Result<(), OfflineError> {
    let partial = PartialDir::create(target, NEW, node_id, [9; 16])?;
    restore_backup::<KvStore>(file, &Trust::AnySigner, partial.dir(), founder()).await?;
    Ok(partial.finish()?)
}
