//! Tests of a node whose snapshots are all damaged: it reports the gap, and a peer's snapshot replaces them while vote
//! and log are kept.

use std::{assert_matches, fs};

use openraft::{RaftLogReader, storage::RaftLogStorage};
use rivven_raft_store::{MemLogStore, NodeDir, SnapshotError, SnapshotFile, SnapshotTransfer};
use rivven_types::ClusterId;

use crate::{
    snapshots::{OURS, Snapshots, content, meta, open, read, write},
    support::{Codec, Store, Types, append, entries, log_id, read_all, threaded, vote},
};

const LEN: usize = 300_000;

/// Copies the peer's newest snapshot in pieces, as a node does over the network.
fn fetch(peer: &Snapshots, here: &Snapshots) -> SnapshotFile<Types> {
    let theirs = peer.latest().unwrap();
    let SnapshotTransfer { len, .. } = theirs.transfer();
    let mut receiver = here.receive(theirs.transfer()).unwrap();
    while receiver.offset() < len {
        let piece = theirs.read_transfer(receiver.offset(), 100_000).unwrap();
        receiver.write(&piece).unwrap();
    }
    receiver.finish().unwrap()
}

/// Node whose log is purged up to entry 20 and has 40 later entries, with both snapshots damaged.
async fn damaged_node(parent: &std::path::Path) -> (NodeDir, Store, Snapshots) {
    let dir = NodeDir::open(parent, OURS, 1, [3; 16]).unwrap();
    let mut log: Store = dir.open_log(threaded()).unwrap();
    log.save_vote(&vote(2)).await.unwrap();
    append(&mut log, entries(2, 0..60)).await.unwrap();
    let snapshots: Snapshots = dir.open_snapshots().unwrap();
    let paths = [20, 40].map(|index| write(&snapshots, index, LEN).path());
    log.purge(log_id(2, snapshots.purge_bound().unwrap()))
        .await
        .unwrap();
    assert!(snapshots.gap(&log.get_log_state().await.unwrap()).is_none());
    drop((log, snapshots));
    for path in paths {
        let mut bytes = fs::read(&path).unwrap();
        bytes[LEN / 2] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    let log = dir.open_log(threaded()).unwrap();
    let snapshots = dir.open_snapshots().unwrap();
    (dir, log, snapshots)
}

#[tokio::test]
async fn a_node_whose_snapshots_are_all_damaged_is_repaired_from_a_peer() {
    let here = tempfile::tempdir().unwrap();
    let there = tempfile::tempdir().unwrap();
    let (dir, mut log, snapshots) = damaged_node(here.path()).await;
    let gap = snapshots.gap(&log.get_log_state().await.unwrap()).unwrap();
    assert_eq!(
        (gap.purged, gap.latest, gap.damaged.len()),
        (log_id(2, 20), None, 2)
    );
    let text = gap.to_string();
    assert!(
        text.contains("purged up to") && text.contains("set aside"),
        "{text}"
    );

    let peer = open(there.path());
    write(&peer, 30, LEN);
    let snapshot = fetch(&peer, &snapshots);
    snapshots.repair(&mut log, &snapshot).await.unwrap();
    drop((log, snapshots, snapshot));

    let mut log: Store = dir.open_log(threaded()).unwrap();
    let snapshots: Snapshots = dir.open_snapshots().unwrap();
    assert!(snapshots.gap(&log.get_log_state().await.unwrap()).is_none());
    assert_eq!(read(&snapshots.latest().unwrap()), content(30, LEN));
    assert_eq!(log.reader().read_vote().await.unwrap(), Some(vote(2)));
    assert_eq!(read_all(&mut log).await.unwrap(), entries(2, 21..60));
}

#[tokio::test]
async fn a_snapshot_that_leaves_a_gap_is_refused() {
    let here = tempfile::tempdir().unwrap();
    let there = tempfile::tempdir().unwrap();
    let (_dir, mut log, snapshots) = damaged_node(here.path()).await;
    let peer = open(there.path());
    write(&peer, 19, 10);
    let snapshot = fetch(&peer, &snapshots);
    let error = snapshots.repair(&mut log, &snapshot).await.unwrap_err();
    assert_eq!(error.code(), "snapshot-too-old");
    assert_matches!(error, SnapshotError::TooOld { needed: 20, .. });
    assert!(snapshots.gap(&log.get_log_state().await.unwrap()).is_some());
    drop(snapshot);
    // The peer has a newer snapshot by now.
    write(&peer, 20, 10);
    snapshots
        .repair(&mut log, &fetch(&peer, &snapshots))
        .await
        .unwrap();
    assert!(snapshots.gap(&log.get_log_state().await.unwrap()).is_none());
}

/// The node has entries of a leader that lost its term. They contradict the snapshot.
#[tokio::test]
async fn entries_that_contradict_the_snapshot_are_removed() {
    let here = tempfile::tempdir().unwrap();
    let there = tempfile::tempdir().unwrap();
    let peer = open(there.path());
    // Snapshots in these tests have term 2.
    write(&peer, 30, 10);
    let snapshots = open(here.path());
    let mut log = MemLogStore::<Types>::new();
    append(&mut log, entries(1, 0..60)).await.unwrap();
    log.purge(log_id(1, 9)).await.unwrap();
    let snapshot = fetch(&peer, &snapshots);
    snapshots.repair(&mut log, &snapshot).await.unwrap();
    assert_eq!(snapshots.latest().unwrap().meta(), &meta(30));
    assert!(read_all(&mut log).await.unwrap().is_empty());
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(1, 9)));
}

/// A process ended after it had received a snapshot, and before it had removed the entries that conflict with it.
#[tokio::test]
async fn entries_that_conflict_with_the_newest_snapshot_are_removed_before_a_start() {
    let here = tempfile::tempdir().unwrap();
    let snapshots = open(here.path());
    let mut log = MemLogStore::<Types>::new();
    append(&mut log, entries(1, 0..31)).await.unwrap();
    snapshots.reconcile(&mut log).await.unwrap();
    assert_eq!(read_all(&mut log).await.unwrap().len(), 31);
    // Snapshots in these tests have term 2.
    write(&snapshots, 30, 10);
    snapshots.reconcile(&mut log).await.unwrap();
    assert!(read_all(&mut log).await.unwrap().is_empty());
    // Entries that agree with the snapshot stay.
    let mut log = MemLogStore::<Types>::new();
    append(&mut log, entries(2, 0..35)).await.unwrap();
    snapshots.reconcile(&mut log).await.unwrap();
    assert_eq!(read_all(&mut log).await.unwrap().len(), 35);
}

#[tokio::test]
async fn a_log_from_its_first_entry_needs_no_snapshot() {
    let here = tempfile::tempdir().unwrap();
    let snapshots =
        rivven_raft_store::SnapshotStore::<Types, Codec>::open(here.path(), ClusterId::from_random([1; 16]))
            .unwrap();
    let mut log = MemLogStore::<Types>::new();
    append(&mut log, entries(1, 0..5)).await.unwrap();
    assert!(snapshots.gap(&log.get_log_state().await.unwrap()).is_none());
}
