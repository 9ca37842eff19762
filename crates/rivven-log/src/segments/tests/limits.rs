//! Bounds on syncs, descriptors, space and retention.

use std::{
    io::ErrorKind,
    sync::{Arc, Mutex},
};

use rivven_cluster::{
    TopicId,
    disk::{self, SimulatedFiles, Space},
};

use super::{KEEP_ALL, REPLICA, files, fill, open, sized};
use crate::{LogStore, Retention, SegmentStore, protocol::Storage, segments::reserve::Reserve};

/// Extensions or names of the files that `run` changes or syncs, once for each call.
fn writes(disk: &SimulatedFiles, run: impl FnOnce()) -> Vec<String> {
    let names = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&names);
    disk.guard_writes(move |path| {
        let name = path.extension().or(path.file_name()).unwrap();
        seen.lock().unwrap().push(name.to_string_lossy().into_owned());
        Ok(())
    });
    run();
    names.lock().unwrap().clone()
}

#[test]
fn empty_replicas_write_nothing() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let written = writes(&disk, || {
        for partition in 0..10_000 {
            let mut log = store.open((TopicId(1), partition)).unwrap();
            log.sync().unwrap();
            log.trim(Retention {
                keep_from_ms: 1,
                ..KEEP_ALL
            })
            .unwrap();
            log.truncate(0).unwrap();
            log.clear(0).unwrap();
            drop(log);
            store.delete((TopicId(1), partition)).unwrap();
        }
    });
    assert_eq!(written, [""; 0]);
}

#[test]
fn opening_writes_nothing_and_a_small_append_is_one_write_and_one_sync() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    fill(&mut *store.open(REPLICA).unwrap(), 0..1, 100);
    let syncs = disk.counts().syncs;
    let size = files(disk.path())[0].1.len();
    let written = writes(&disk, || fill(&mut *store.open(REPLICA).unwrap(), 1..2, 100));
    assert_eq!(written, ["log", "log", "state"]);
    assert_eq!(disk.counts().syncs, syncs + 1);
    assert_eq!(files(disk.path())[0].1.len(), size);
}

#[test]
fn large_appends_write_no_zeroes() {
    let disk = SimulatedFiles::mount(0);
    fill(&mut *open(disk.path(), u64::MAX).unwrap(), 0..3, 20_000);
    assert_eq!(files(disk.path())[0].1.len(), 60_000);
}

#[test]
fn appends_of_up_to_16_kib_are_followed_by_zeroes_whenever_they_extend_the_file() {
    for (count, size, file_bytes) in [
        (40, 100, 4 << 10),
        (41, 100, 8 << 10),
        (1, 16 << 10, 20 << 10),
        (1, (16 << 10) + 1, (16 << 10) + 1),
    ] {
        let disk = SimulatedFiles::mount(0);
        fill(&mut *open(disk.path(), u64::MAX).unwrap(), 0..count, size);
        assert_eq!(
            files(disk.path())[0].1.len(),
            file_bytes,
            "{count} of {size} bytes"
        );
    }
}

#[cfg(target_os = "linux")]
#[test]
fn active_replicas_share_a_bounded_number_of_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let descriptors = || {
        let all = std::fs::read_dir("/proc/self/fd").unwrap();
        let targets = all.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        targets.filter(|target| target.starts_with(dir.path())).count()
    };
    let store = SegmentStore::open(dir.path()).unwrap();
    let mut logs = Vec::new();
    for partition in 0..450 {
        let mut log = store.open((TopicId(1), partition)).unwrap();
        log.append(&[sized(0, 100)]).unwrap();
        logs.push(log);
    }
    assert_eq!(descriptors(), 385);
    drop(logs);
    assert_eq!(descriptors(), 1);
}

#[test]
fn replicas_beyond_the_bound_on_descriptors_are_synced_too() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let replicas = || (0..200).map(|partition| (TopicId(1), partition));
    let mut logs: Vec<_> = replicas().map(|replica| store.open(replica).unwrap()).collect();
    logs.iter_mut()
        .for_each(|log| log.append(&[sized(0, 2000)]).unwrap());
    logs.iter().for_each(|log| log.sync().unwrap());
    disk.cut_power();
    let store = SegmentStore::open(disk.path()).unwrap();
    assert!(replicas().all(|replica| store.open(replica).unwrap().offsets() == (0..1)));
}

#[test]
fn reserve_is_kept_and_rarely_checked() {
    for (size, kept) in [(1 << 40, 64 << 20), (16 << 20, 4 << 20)] {
        let reserve = Reserve::default();
        let mut free = kept + (4 << 20);
        let mut looks = 0;
        let error = loop {
            let space = || {
                looks += 1;
                Some(Space { free, size })
            };
            match reserve.claim(1024, space) {
                Ok(()) => free -= 1024,
                Err(error) => break error,
            }
        };
        assert_eq!((error.kind(), free), (ErrorKind::StorageFull, kept));
        assert!(looks < 20, "{looks}");
    }
}

#[test]
fn full_disk_refuses_appends_and_lets_all_else_work() {
    let disk = SimulatedFiles::mount(0);
    fill(&mut *open(disk.path(), 200).unwrap(), 0..8, 100);
    disk.cut_power();
    disk.fill(true);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut log = store.open(REPLICA).unwrap();
    let error = log.append(&[sized(8, 5000)]).unwrap_err();
    assert_eq!((error.kind(), log.offsets()), (ErrorKind::StorageFull, 0..8));
    log.trim(Retention {
        keep_bytes: 600,
        ..KEEP_ALL
    })
    .unwrap();
    log.truncate(5).unwrap();
    assert_eq!(log.offsets(), 2..5);
    log.trim(Retention {
        keep_from_ms: 9,
        ..KEEP_ALL
    })
    .unwrap();
    assert_eq!(log.offsets(), 5..5);
    log.clear(20).unwrap();
    drop(log);
    store.delete(REPLICA).unwrap();
    assert!(!disk::is_dir(&disk.path().join("7-3")));
}

#[test]
fn retention_frees_a_disk_that_has_no_room_for_a_checkpoint() {
    let disk = SimulatedFiles::mount(0);
    fill(&mut *open(disk.path(), 200).unwrap(), 0..8, 100);
    let opened = || Storage::open(open(disk.path(), 200).unwrap()).unwrap();
    let mut storage = opened();
    let last = storage.last();
    storage.committed(6);
    disk.fill(true);
    storage.tidy(0, 0).unwrap();
    let saved = storage.summary().saved;
    assert_eq!((saved.end, saved.watermark), (0, 0));
    disk.cut_power();
    drop(storage);
    let summary = opened().summary();
    assert_eq!((summary.start, summary.last), (6, last));
}

#[test]
fn size_limit_is_exceeded_by_at_most_a_quarter() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), 64 << 20).unwrap();
    let keep_bytes = 400_000;
    for offset in 0..150 {
        fill(&mut *log, offset..offset + 1, 10_000);
        log.trim(Retention {
            keep_bytes,
            ..KEEP_ALL
        })
        .unwrap();
        assert!(
            offset < 40 || (400_000..=500_000).contains(&log.size()),
            "{}",
            log.size()
        );
    }
    let stored: usize = files(disk.path()).iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(stored < 550_000, "{stored}");
}

#[test]
fn records_of_a_slow_log_stay_at_most_twice_the_age_limit() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), 64 << 20).unwrap();
    for now in 0..130_u64 {
        if now < 100 {
            fill(&mut *log, now..now + 1, 100);
        }
        // The last record is not acknowledged yet.
        let up_to = now;
        let keep_from_ms = now.saturating_sub(10);
        log.trim(Retention {
            up_to,
            keep_from_ms,
            ..KEEP_ALL
        })
        .unwrap();
        let allowed = now.saturating_sub(21).min(100)..=keep_from_ms;
        assert!(
            allowed.contains(&log.offsets().start),
            "{:?} at {now}",
            log.offsets()
        );
    }
    drop(log);
    disk.cut_power();
    let log = open(disk.path(), 64 << 20).unwrap();
    assert_eq!(
        (log.offsets(), log.size(), files(disk.path()).len()),
        (100..100, 0, 1)
    );
}
