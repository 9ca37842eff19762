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
    disk::{self, SimulatedFiles},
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
