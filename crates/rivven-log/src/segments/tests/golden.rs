//! The files in `tests/golden` are a promise: each release reads them, and writes them until the version changes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rivven_cluster::{LeaderEpoch, disk::SimulatedFiles};

use super::{KEEP_ALL, REPLICA, content, files, sized};
use crate::{Batch, LogStore, Retention, SegmentStore, Sequence, batch::Header};

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/1")
}

/// The first two are a sealed segment with an index.
fn batches() -> Vec<Batch> {
    let header = Header {
        offset: 13,
        epoch: LeaderEpoch(4),
        time_ms: 1_800_000_000_000,
        sequence: Some(Sequence {
            producer: 5,
            number: 6,
        }),
        count: 2,
    };
    let last = Batch::new(header, b"\x03\0\0\0one\0\0\0\0");
    vec![sized(11, 100), sized(12, 64 << 10), last]
}

#[test]
fn version_1_is_read() {
    let dir = tempfile::tempdir().unwrap();
    fs::copy(golden().join("format"), dir.path().join("format")).unwrap();
    fs::create_dir(dir.path().join("7-3")).unwrap();
    for (name, bytes) in files(&golden()) {
        fs::write(dir.path().join("7-3").join(name), bytes).unwrap();
    }
    let store = SegmentStore::open(dir.path()).unwrap();
    assert_eq!(store.list().unwrap(), [REPLICA]);
    let found = content(&*store.open(REPLICA).unwrap()).unwrap();
    assert_eq!(found, (11..15, batches(), b"\0checkpoint".to_vec()));
}

#[test]
fn segments_are_written_as_in_version_1() {
    let disk = SimulatedFiles::mount(0);
    let mut store = SegmentStore::open(disk.path()).unwrap().with_segment_bytes(1000);
    store.salt = 0x0123_4567_89AB_CDEF;
    let mut log = store.open(REPLICA).unwrap();
    log.clear(10).unwrap();
    log.append(&[sized(10, 1000)]).unwrap();
    for batch in batches() {
        log.append(&[batch]).unwrap();
    }
    log.trim(Retention {
        keep_from_ms: 11,
        ..KEEP_ALL
    })
    .unwrap();
    log.save_checkpoint(b"\0checkpoint").unwrap();
    assert!(
        files(disk.path()) == files(&golden()),
        "a changed format needs a new version"
    );
}

#[test]
fn version_2_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let golden = golden().with_file_name("2");
    fs::create_dir(dir.path().join("journal")).unwrap();
    for name in ["format", "journal/00000000000000000001-0123456789abcdef.journal"] {
        fs::copy(golden.join(name), dir.path().join(name)).unwrap();
    }
    let store = SegmentStore::open(dir.path()).unwrap();
    assert_eq!(store.list().unwrap(), [REPLICA]);
    let (offsets, batches, _) = content(&*store.open(REPLICA).unwrap()).unwrap();
    let records = Vec::from_iter(batches.iter().flat_map(Batch::records));
    assert_eq!(
        (offsets, records),
        (0..1, vec![crate::NewRecord::new("v").key("k")])
    );
}
