//! Tests of the contract, and helpers for all tests of [`SegmentStore`].

mod crashes;
mod damage;
mod golden;
mod journal;
mod limits;
mod making_room;

use std::{
    io::{self, ErrorKind},
    ops::Range,
    path::Path,
};

use rivven_cluster::{
    TopicId,
    disk::{self, Ballast, SimulatedFiles, SimulatedVolume},
};

use crate::{
    Batch, LogStore, Retention, SegmentStore, StoredLog,
    conformance::{self, operation::batch},
};

const REPLICA: (TopicId, u32) = (TopicId(7), 3);

const KEEP_ALL: Retention = Retention {
    up_to: u64::MAX,
    keep_bytes: u64::MAX,
    keep_from_ms: 0,
    is_urgent: false,
    is_thorough: false,
};

fn open(dir: &Path, segment_bytes: u64) -> io::Result<Box<dyn StoredLog>> {
    (SegmentStore::open(dir)?.with_segment_bytes(segment_bytes)).open(REPLICA)
}

/// Lets the journal of a store without open replicas begin a new file after `bytes`.
fn with_journal_files(mut store: SegmentStore, bytes: u64) -> SegmentStore {
    std::sync::Arc::get_mut(&mut store.journal).unwrap().file_bytes = bytes;
    store
}

/// Batch of one record whose frame has `size` bytes, and whose time is its offset.
fn sized(offset: u64, size: usize) -> Batch {
    batch(offset, offset, &[vec![b'x'; size - 80]])
}

/// Appends and syncs one batch for each offset.
fn fill(log: &mut dyn StoredLog, offsets: Range<u64>, size: usize) {
    for offset in offsets {
        log.append(&[sized(offset, size)]).unwrap();
        log.sync().unwrap();
    }
}

/// Offsets, batches and checkpoint.
fn content(log: &dyn StoredLog) -> io::Result<(Range<u64>, Vec<Batch>, Vec<u8>)> {
    let mut batches = Vec::new();
    let mut offset = log.offsets().start;
    while offset < log.offsets().end {
        batches.extend(log.read(offset, usize::MAX)?);
        offset = batches.last().unwrap().end();
    }
    Ok((log.offsets(), batches, log.checkpoint()?))
}

/// Names and bytes of the files of [`REPLICA`], in order, without its empty mark.
fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut names = disk::names(&dir.join("7-3")).unwrap_or_default();
    names.retain(|name| name != "7-3.replica");
    names.sort();
    let read = |name: &str| disk::read(&dir.join("7-3").join(name), u64::MAX).unwrap();
    names.iter().map(|name| (name.clone(), read(name))).collect()
}

/// New disk on which [`REPLICA`] has these files.
fn disk_with(files: &[(String, Vec<u8>)]) -> SimulatedFiles {
    let disk = SimulatedFiles::mount(0);
    disk::create_dir(&disk.path().join("7-3")).unwrap();
    for (name, bytes) in files {
        disk::replace(&disk.path().join("7-3").join(name), bytes, 0o600).unwrap();
    }
    disk
}

#[test]
fn conforms_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    conformance::check(1, || {
        Ok(SegmentStore::open(dir.path())?.with_segment_bytes(100_000))
    })
    .unwrap();
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        4,
        "format, lock, the journal and its list"
    );
}

#[cfg(target_os = "linux")]
#[test]
fn a_reader_takes_each_byte_from_the_file_about_once() {
    let read_by_this_thread = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters
            .split_whitespace()
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    for (count, size) in [(2_000, 100), (8, 55_000), (4, 110_000)] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), u64::MAX).unwrap();
        let batches = Vec::from_iter((0..count).map(|offset| sized(offset, size)));
        log.append(&batches).unwrap();
        let before = read_by_this_thread();
        let mut offset = 0;
        while offset < count {
            offset = log
                .read(offset, 50_000.max(size * 9 / 5))
                .unwrap()
                .last()
                .unwrap()
                .end();
        }
        let read = read_by_this_thread() - before;
        assert!(read <= log.size() * 11 / 10, "{read} bytes for frames of {size}");
    }
}

#[test]
fn conforms_with_power_cuts() {
    for (seed, segment_bytes) in (0..).zip([1, 1000, 5000, 200_000, u64::MAX]) {
        let disk = SimulatedFiles::mount(seed);
        let open = || {
            disk.cut_power();
            Ok(
                with_journal_files(SegmentStore::open(disk.path())?, segment_bytes)
                    .with_segment_bytes(segment_bytes),
            )
        };
        conformance::check(seed, open).unwrap();
    }
}

#[test]
fn directory_is_locked_while_a_replica_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), 1).unwrap();
    let error = SegmentStore::open(dir.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ResourceBusy, "{error}");
    drop(log);
    SegmentStore::open(dir.path()).unwrap();
}

#[test]
fn later_or_unknown_format_is_refused_and_kept() {
    for (text, kind, message) in [
        ("rivven-log 3\n", ErrorKind::Unsupported, "has format version 3"),
        ("rivven-lo", ErrorKind::InvalidData, "format is damaged"),
    ] {
        let disk = SimulatedFiles::mount(0);
        let path = disk.path().join("format");
        disk::replace(&path, text.as_bytes(), 0o600).unwrap();
        let error = SegmentStore::open(disk.path()).unwrap_err();
        assert!(
            error.kind() == kind && error.to_string().contains(message),
            "{error}"
        );
        assert_eq!(disk::read(&path, 100).unwrap(), text.as_bytes());
    }
}

#[test]
fn damaged_format_of_a_store_is_replaced() {
    for text in ["", "rivven-lo", "sivven-log 2\n", "rivven-log 0\n", "\0\0\0\0"] {
        let disk = SimulatedFiles::mount(0);
        let path = disk.path().join("format");
        let mut log = open(disk.path(), 1000).unwrap();
        fill(&mut *log, 0..3, 100);
        let before = content(&*log).unwrap();
        drop(log);
        disk::replace(&path, text.as_bytes(), 0o600).unwrap();
        let log = open(disk.path(), 1000).unwrap();
        assert_eq!(content(&*log).unwrap(), before, "{text:?}");
        assert!(disk::read(&path, 100).unwrap().starts_with(b"rivven-log "));
    }
}

#[test]
fn damaged_format_in_the_empty_store_of_a_node_is_replaced() {
    let disk = SimulatedFiles::mount(0);
    let path = disk.path().join("format");
    disk::replace(&disk.path().join("owner.json"), b"{}", 0o600).unwrap();
    disk::replace(&path, b"rivven-lo", 0o600).unwrap();
    SegmentStore::open(disk.path()).unwrap();
    assert_eq!(disk::read(&path, 100).unwrap(), b"rivven-log 2\n");
}

/// A store that does not open stops its node, and so the keys and locks too. Only single replicas may fail.
#[test]
fn no_damage_of_one_file_keeps_a_store_from_opening() {
    let filled = || {
        let disk = SimulatedFiles::mount(0);
        let mut log = open(disk.path(), 250).unwrap();
        fill(&mut *log, 0..3, 100);
        log.save_checkpoint(b"1").unwrap();
        log.append_shared(&[sized(3, 100)]).unwrap();
        log.sync().unwrap();
        disk::replace(&disk.path().join("owner.json"), b"{}", 0o600).unwrap();
        drop(log);
        let mut paths = Vec::new();
        for dir in ["", "journal", "7-3"].map(|dir| disk.path().join(dir)) {
            paths.extend(disk::names(&dir).unwrap().iter().map(|name| dir.join(name)));
        }
        paths.retain(|path| !disk::is_dir(path));
        paths.sort();
        (disk, paths)
    };
    let damages: [fn(&mut Vec<u8>); 4] = [
        Vec::clear,
        |bytes| bytes.truncate(9),
        |bytes| bytes.fill(0),
        |bytes| bytes.iter_mut().take(1).for_each(|byte| *byte ^= 1),
    ];
    let count = filled().1.len();
    assert!(count >= 8, "{count} files");
    for (number, damage) in (0..count).flat_map(|number| damages.map(|damage| (number, damage))) {
        for is_full in [false, true] {
            let (disk, paths) = filled();
            let volume = SimulatedVolume::of(&[disk.path()]);
            volume.set_size(1 << 30);
            Ballast::of(disk.path()).hold(64 << 10).unwrap();
            let path = &paths[number];
            let mut bytes = disk::read(path, u64::MAX).unwrap();
            damage(&mut bytes);
            disk::replace(path, &bytes, 0o600).unwrap();
            if is_full {
                volume.fill(0);
            }
            let listed = SegmentStore::open(disk.path()).and_then(|store| store.list());
            assert!(listed.is_ok(), "{}, full: {is_full}: {listed:?}", path.display());
        }
    }
}

#[test]
fn no_write_succeeds_after_a_failed_sync() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), 1000).unwrap();
    log.append(&[sized(0, 100)]).unwrap();
    disk.fail_syncs(1);
    log.sync().unwrap_err();
    disk.fail_syncs(0);
    log.sync().unwrap_err();
    log.append(&[sized(1, 100)]).unwrap_err();
    log.save_checkpoint(b"1").unwrap_err();
    log.truncate(0).unwrap_err();
}

#[test]
fn calls_against_the_contract_change_nothing() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), 1000).unwrap();
    log.append(&[batch(0, 0, &[vec![], vec![]])]).unwrap();
    let results = [
        log.append(&[sized(2, 100), sized(4, 100)]),
        log.truncate(1),
        log.truncate(3),
        log.save_checkpoint(&vec![0; (4 << 20) + 1]),
    ];
    assert_eq!(
        results.map(|result| result.unwrap_err().kind()),
        [ErrorKind::InvalidInput; 4]
    );
    fill(&mut *log, 2..3, 100);
}
