//! Disk space after a large delete.

use rivven_raft::{keys::KeyRange, storage::DiskUsage};

use super::*;

/// Starts a node, and deletes 60 MB of values on it.
async fn after_a_large_delete(fabric: &Fabric, root: &Path) -> Node {
    let node = start_durable(fabric, root, 1, 1).await;
    put(&node, "kept", "1").await;
    let value = bytes::Bytes::from(vec![7; 1_000_000]);
    for key in 0..60 {
        let command = KvCommand::put(format!("large/{key}"), value.clone());
        node.propose(command).await.unwrap();
    }
    let range = KeyRange::prefix("large/");
    node.propose(KvCommand::DeleteRange { range }).await.unwrap();
    node
}

async fn expect_freed_disk(root: &Path) {
    let used = || {
        let usage = DiskUsage::of(&root.join("1")).unwrap();
        (usage.log >> 20, usage.snapshots >> 20)
    };
    let before = used();
    tokio::time::sleep(Duration::from_secs(30)).await;
    // The journal has up to 8 MiB, and each snapshot up to 16 MiB of history.
    let after = used();
    assert!(after.0 < 12 && after.1 < 36, "{before:?}, then {after:?}");
}

#[tokio::test(start_paused = true)]
async fn the_disk_is_freed_after_a_restart_between_the_two_snapshots() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let node = after_a_large_delete(&fabric, root.path()).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    node.shutdown().await;
    drop(node);
    let node = start_durable(&fabric, root.path(), 1, 1).await;
    expect_freed_disk(root.path()).await;
    assert_eq!(get(&node, "kept").await.as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn the_disk_is_freed_after_a_delete_that_no_write_follows() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let node = after_a_large_delete(&fabric, root.path()).await;
    expect_freed_disk(root.path()).await;

    put(&node, "later", "2").await;
    node.shutdown().await;
    drop(node);
    // The log reaches back to the remaining snapshot.
    let files = std::fs::read_dir(root.path().join("1/snapshots")).unwrap();
    let newest = files.map(|file| file.unwrap().path()).max().unwrap();
    std::fs::write(newest, "damaged").unwrap();
    let node = start_durable(&fabric, root.path(), 1, 1).await;
    assert_eq!(get(&node, "kept").await.as_deref(), Some("1"));
    assert_eq!(get(&node, "later").await.as_deref(), Some("2"));
    assert_eq!(get(&node, "large/1").await, None);
}

#[tokio::test(start_paused = true)]
async fn the_log_of_overwritten_keys_is_freed_beside_a_trickle_of_writes_and_after_a_restart() {
    for restarts in [false, true] {
        let root = TempDir::new().unwrap();
        let fabric = Fabric::new();
        let mut node = start_durable(&fabric, root.path(), 1, 1).await;
        let value = bytes::Bytes::from(vec![7; 200_000]);
        for _ in 0..50 {
            node.propose(KvCommand::put("key", value.clone())).await.unwrap();
        }
        if restarts {
            node.shutdown().await;
            drop(node);
            node = start_durable(&fabric, root.path(), 1, 1).await;
        }
        let log_bytes = || DiskUsage::of(&root.path().join("1")).unwrap().log;
        assert!(log_bytes() > 8 << 20);
        for _ in 0..14 {
            put(&node, "trickle", "1").await;
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
        assert!(log_bytes() < 2 << 20, "{} bytes", log_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn the_snapshots_shrink_after_the_history_is_compacted() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let node = start_durable(&fabric, root.path(), 1, 1).await;
    let value = bytes::Bytes::from(vec![7; 200_000]);
    for _ in 0..20 {
        node.propose(KvCommand::put("key", value.clone())).await.unwrap();
    }
    let bytes_at_rest = async || {
        tokio::time::sleep(Duration::from_secs(60)).await;
        DiskUsage::of(&root.path().join("1")).unwrap().snapshots
    };
    assert!(bytes_at_rest().await > 8_000_000);
    node.propose(KvCommand::Compact { revision: 20 }).await.unwrap();
    let bytes = bytes_at_rest().await;
    assert!(bytes < 500_000, "{bytes} bytes");
}
