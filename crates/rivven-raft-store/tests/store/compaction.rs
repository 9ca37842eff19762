//! The file of a log shrinks after a purge that leaves it nearly empty.

use std::time::Duration;

use openraft::{EntryPayload, entry::RaftEntry, storage::RaftLogStorage};
use rivven_raft_store::LogOptions;

use crate::support::{Command, Entry, Store, append, copy_log, entries, log_id, read_all};

#[tokio::test]
async fn a_purged_log_returns_its_space_beside_appends_and_reads() {
    let dir = tempfile::tempdir().unwrap();
    let (path, copy) = (dir.path().join("log.redb"), dir.path().join("copy.redb"));
    let size = || std::fs::metadata(&path).unwrap().len();
    let mut store = Store::open(&path, LogOptions::default()).unwrap();
    for index in 0..48 {
        let payload = EntryPayload::Normal(Command(vec![7; 1_000_000]));
        append(&mut store, vec![Entry::new(log_id(1, index), payload)])
            .await
            .unwrap();
    }
    assert!(size() > 32 << 20);
    store.purge(log_id(1, 47)).await.unwrap();
    let mut next = 48;
    while size() > 1 << 20 || next < 100 {
        assert!(next < 5_000, "the file still has {} bytes", size());
        append(&mut store, entries(1, next..next + 1)).await.unwrap();
        next += 1;
        assert_eq!(read_all(&mut store).await.unwrap(), entries(1, 48..next));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Waits for the end of the compaction, so that the copy is that of a killed process.
    store.monitor().mark_complete().unwrap();
    copy_log(&path, &copy);
    let mut store = Store::open(&copy, LogOptions::default()).unwrap();
    assert_eq!(read_all(&mut store).await.unwrap(), entries(1, 48..next));
}
