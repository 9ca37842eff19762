//! Maintains snapshots: requests one when it is due, purges the log behind the older of the two kept, and retries
//! after a failure.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{sleep_until, timeout},
};

use crate::{
    core::CoreHandle,
    snapshots::{Failure, LogGrowth, SnapshotState},
    state::snapshot::Snapshots,
};

/// Interval at which the core is asked again for a snapshot. A snapshot in progress is not affected; a core that
/// still replays its log ignores requests without notice.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Maintains the snapshots while `raft` runs.
pub(crate) async fn maintain_snapshots(
    raft: CoreHandle,
    snapshots: Snapshots,
    growth: Arc<LogGrowth>,
    mut state: watch::Receiver<SnapshotState>,
) {
    let mut seen = None;
    let mut purged = None;
    loop {
        let SnapshotState { kept, failure, .. } = state.borrow_and_update().clone();
        if seen != Some(kept) {
            seen = Some(kept);
            // The core does not purge by itself, because it knows only one snapshot.
            let upto = snapshots.purge_upto();
            if let Some(upto) = upto.filter(|upto| purged < Some(*upto)) {
                purged = Some(upto);
                let purged = raft.call(move |raft| async move { raft.trigger().purge_log(upto).await });
                if purged.await.is_err() {
                    return;
                }
            }
        }
        tokio::select! {
            biased;
            changed = state.changed() => {
                if changed.is_err() {
                    return;
                }
                continue;
            }
            () = due(&growth, failure) => {}
        }
        let begun = raft.call(|raft| async move { raft.trigger().snapshot().await });
        if begun.await.is_err() {
            return;
        }
        if let Ok(Err(_ended)) = timeout(ASK_AGAIN, state.changed()).await {
            return;
        }
    }
}

/// Completes when a snapshot is due. After a failure that is the end of the delay, independent of the log's growth.
async fn due(growth: &LogGrowth, failure: Option<Failure>) {
    match failure {
        Some(Failure { retry_at, .. }) => sleep_until(retry_at).await,
        None => growth.due().await,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rivven_disk::{SimulatedFiles, SimulatedVolume};
    use rivven_raft_client::RaftConfig;
    use rivven_raft_store::{NodeDir, SimulatedDisk};
    use rivven_types::ClusterId;
    use tempfile::TempDir;

    use super::*;
    use crate::{
        Fabric, RaftNode, RaftStatus,
        keys::{KvCommand, KvStore},
    };

    /// Time limit for the node to reach a state.
    const LIMIT: Duration = Duration::from_secs(60);

    async fn until(node: &RaftNode<KvStore>, reached: impl Fn(&RaftStatus) -> bool) {
        let mut watch = node.watch();
        let found = async {
            while !reached(&node.status()) {
                watch.changed().await;
            }
        };
        let found = timeout(LIMIT, found).await;
        assert!(found.is_ok(), "{:?}", node.status());
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_that_was_due_when_a_core_ended_is_taken_by_the_next() {
        let config = RaftConfig {
            node_id: 1,
            peers: Vec::new(),
            election_timeout_ms: 150..300,
            heartbeat_interval_ms: 50,
        };
        let root = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(1);
        let dir = NodeDir::open(root.path().join("1"), ClusterId::from_bytes([7; 16]), 1, [1; 16]).unwrap();
        let builder = RaftNode::builder(config).fabric(&Fabric::new());
        let builder = builder.data_dir(dir).simulated_disk(&disk);
        let node = builder.state_machine(KvStore::new()).start().await.unwrap();
        node.propose(KvCommand::put("a", "1")).await.unwrap();
        disk.fill_after(0);
        node.propose(KvCommand::put("b", "2")).await.unwrap_err();
        until(&node, |status| status.suspended.is_some()).await;
        // Same state as if the last applied entries had made a snapshot due: this core was asked, but could not
        // write one.
        let growth = node.inner().shared.growth();
        growth.add(0, 8 << 20);
        assert!(growth.due().now_or_never().is_some());
        disk.make_room();
        until(&node, |status| status.snapshot_index.is_some()).await;
        assert!(growth.due().now_or_never().is_none());
        node.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_without_descriptors_goes_on_and_takes_its_snapshot_later() {
        let config = RaftConfig {
            node_id: 1,
            peers: Vec::new(),
            election_timeout_ms: 150..300,
            heartbeat_interval_ms: 50,
        };
        let files = SimulatedFiles::mount(1);
        let volume = SimulatedVolume::of(&[files.path()]);
        let dir = NodeDir::open(files.path().join("1"), ClusterId::from_bytes([7; 16]), 1, [1; 16]).unwrap();
        let builder = RaftNode::builder(config).fabric(&Fabric::new());
        let builder = builder.data_dir(dir).simulated_disk(&SimulatedDisk::new(1));
        let node = builder.state_machine(KvStore::new()).start().await.unwrap();
        node.propose(KvCommand::put("a", "1")).await.unwrap();
        volume.exhaust_descriptors(true);
        node.inner().shared.growth().add(0, 8 << 20);
        until(&node, |status| {
            status.snapshot_failure.is_some() || status.stopped.is_some()
        })
        .await;
        node.propose(KvCommand::put("b", "2")).await.unwrap();
        volume.exhaust_descriptors(false);
        until(&node, |status| status.snapshot_index.is_some()).await;

        // An intact snapshot must not be set aside because it cannot be opened for a moment.
        volume.exhaust_descriptors(true);
        assert!(node.inner().snapshots.damaged_latest().is_none());
        volume.exhaust_descriptors(false);
        node.shutdown().await;
    }
}
