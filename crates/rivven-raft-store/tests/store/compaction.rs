//! The file of a log shrinks after a purge that leaves it nearly empty.

use std::{
    sync::{Mutex, mpsc},
    time::Duration,
};

use openraft::{EntryPayload, RaftLogReader as _, entry::RaftEntry, storage::RaftLogStorage};
use rivven_disk::SimulatedFiles;
use rivven_raft_store::{LogOptions, WriterMode};

use crate::support::{Command, Entry, Store, append, copy_log, entries, log_id, read_all, submit, vote};

#[tokio::test]
async fn a_purged_log_returns_its_space_beside_appends_and_reads() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.redb");
    let copy = dir.path().join("copy.redb");
    let size = || std::fs::metadata(&path).unwrap().len();
    let mut store = Store::open(&path, LogOptions::default()).unwrap();
    for index in 0..48 {
        let payload = EntryPayload::Normal(Command(vec![7; 1_000_000]));
        append(&mut store, vec![Entry::new(log_id(1, index), payload)])
            .await
            .unwrap();
    }
    assert!(size() > 32 << 20);
    assert!(store.monitor().file_bytes() > 32 << 20);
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

#[tokio::test]
async fn a_file_shrinks_although_writes_have_continued_since_the_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.redb");
    let mut store = Store::open(&path, LogOptions::default()).unwrap();
    let entry = |index| {
        Entry::new(
            log_id(1, index),
            EntryPayload::Normal(Command(vec![7; 1_000_000])),
        )
    };
    for index in 0..64 {
        append(&mut store, vec![entry(index)]).await.unwrap();
    }
    store.purge(log_id(1, 57)).await.unwrap();
    let mut waits = 0..3_000;
    while std::fs::metadata(&path).unwrap().len() > 24 << 20 {
        assert!(waits.next().is_some(), "the file is not compacted");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(
        read_all(&mut store)
            .await
            .unwrap()
            .into_iter()
            .eq((58..64).map(entry))
    );
}

/// Cuts the power after `steps` of a purge that compacts the file. Returns `false` if the purge needs fewer.
async fn cut_while_compacting(steps: u64) -> bool {
    let disk = SimulatedFiles::mount(steps);
    let options = LogOptions {
        writer: WriterMode::Inline,
        ..LogOptions::default()
    };
    let open = || Store::open(disk.path().join("log.redb"), options.clone()).unwrap();
    let mut store = open();
    store.save_vote(&vote(1)).await.unwrap();
    for index in 0..5 {
        let payload = EntryPayload::Normal(Command(vec![7; 7_000_000]));
        let entry = Entry::new(log_id(1, index), payload);
        append(&mut store, vec![entry]).await.unwrap();
    }
    // The pages of these lie at the end of the file, so the compaction moves them.
    let kept = entries(1, 5..200);
    append(&mut store, kept.clone()).await.unwrap();
    assert!(store.monitor().file_bytes() >= 32 << 20);
    disk.cut_power_after(steps);
    let purged = store.purge(log_id(1, 4)).await;
    let was_cut = disk.counts().cuts > 0;
    if !was_cut {
        purged.unwrap();
        assert!(store.monitor().file_bytes() < 8 << 20);
        disk.cut_power();
    }
    drop(store);

    let mut store = open();
    assert_eq!(
        store.reader().read_vote().await.unwrap(),
        Some(vote(1)),
        "after {steps} steps"
    );
    let found = read_all(&mut store).await.unwrap();
    let is_whole = found.len() == kept.len() || (was_cut && found.len() == 200);
    assert!(is_whole && found.ends_with(&kept), "after {steps} steps");
    append(&mut store, entries(1, 200..201)).await.unwrap();
    was_cut
}

#[tokio::test]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn a_power_cut_during_a_compaction_loses_nothing() {
    // A compaction has about 100 writes and syncs.
    let mut steps = 1;
    while cut_while_compacting(steps).await {
        steps += 7;
    }
    assert!(steps > 20, "the compaction has fewer than {steps} steps");
}

/// Appends 3 MB, which stay in the journal, and then the entries 3 to 5.
async fn fill_journal(store: &mut Store) {
    for index in 0..3 {
        let payload = EntryPayload::Normal(Command(vec![7; 1_000_000]));
        append(store, vec![Entry::new(log_id(1, index), payload)])
            .await
            .unwrap();
    }
    append(store, entries(1, 3..6)).await.unwrap();
}

#[tokio::test]
async fn the_journal_of_an_idle_log_shrinks_after_a_purge() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.redb");
    let mut store = Store::open(&path, LogOptions::default()).unwrap();
    fill_journal(&mut store).await;
    store.purge(log_id(1, 2)).await.unwrap();
    let mut waits = 0..6_000;
    while std::fs::metadata(path.with_extension("journal")).unwrap().len() > 64 << 10 {
        assert!(waits.next().is_some(), "the journal keeps its size");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    append(&mut store, entries(1, 6..9)).await.unwrap();
    let copy = dir.path().join("copy.redb");
    copy_log(&path, &copy);
    let mut store = Store::open(&copy, LogOptions::default()).unwrap();
    assert_eq!(read_all(&mut store).await.unwrap(), entries(1, 3..9));
}

#[tokio::test]
async fn the_journal_keeps_its_size_if_the_log_grows_again_during_the_purge() {
    let disk = SimulatedFiles::mount(1);
    let mut store = Store::open(disk.path().join("log.redb"), LogOptions::default()).unwrap();
    fill_journal(&mut store).await;
    let journal = rivven_disk::File::open(&disk.path().join("log.journal")).unwrap();
    let size = journal.size().unwrap();

    // Blocks the checkpoint of the purge until `release` is dropped.
    let (begin, begun) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    disk.guard_writes(move |_| {
        if std::thread::current().name() == Some("rivven-raft-checkpoint") {
            let _ = begin.send(());
            let _ = released.lock().unwrap().recv();
        }
        Ok(())
    });
    store.purge(log_id(1, 2)).await.unwrap();
    begun.recv_timeout(Duration::from_secs(60)).unwrap();
    // This entry is too large for the journal, so its append waits for the end of the checkpoint.
    let large = Entry::new(log_id(1, 6), EntryPayload::Normal(Command(vec![7; 4 << 20])));
    let outcome = submit(&mut store, vec![large]).await.unwrap();
    drop(release);
    outcome.await.unwrap();
    append(&mut store, entries(1, 7..8)).await.unwrap();
    assert_eq!(journal.size().unwrap(), size);
}

/// Cuts the power after `steps` of a purge that shrinks the journal. Returns `false` if the purge needs fewer.
async fn cut_while_shrinking(steps: u64) -> bool {
    let disk = SimulatedFiles::mount(steps);
    let options = LogOptions {
        writer: WriterMode::Inline,
        ..LogOptions::default()
    };
    let open = || Store::open(disk.path().join("log.redb"), options.clone()).unwrap();
    let mut store = open();
    fill_journal(&mut store).await;
    disk.cut_power_after(steps);
    let purged = store.purge(log_id(1, 2)).await;
    let was_cut = disk.counts().cuts > 0;
    if !was_cut {
        purged.unwrap();
        let journal = rivven_disk::File::open(&disk.path().join("log.journal")).unwrap();
        assert_eq!(journal.size().unwrap(), 64 << 10);
        disk.cut_power();
    }
    drop(store);
    let found = read_all(&mut open()).await.unwrap();
    assert!(found.ends_with(&entries(1, 3..6)), "after {steps} steps");
    was_cut
}

#[tokio::test]
async fn a_power_cut_while_the_journal_shrinks_loses_nothing() {
    // The journal shrinks in the last steps of the purge, which a bisection finds.
    let mut steps = 0..512;
    while steps.start + 1 < steps.end {
        let middle = u64::midpoint(steps.start, steps.end);
        match cut_while_shrinking(middle).await {
            true => steps.start = middle,
            false => steps.end = middle,
        }
    }
    assert!(steps.end < 512);
    for steps in steps.end - 5..steps.end {
        assert!(cut_while_shrinking(steps).await);
    }
}
