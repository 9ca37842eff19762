//! Removal of records that share a segment or a file of the journal with others.

use std::io::ErrorKind;

use rivven_cluster::{
    TopicId,
    disk::{self, Ballast, SimulatedFiles, SimulatedVolume},
};

use super::{KEEP_ALL, REPLICA, content, files, fill, open, sized};
use crate::{LogStore, Retention, SegmentStore};

const DELETE_BELOW_70: Retention = Retention {
    up_to: 70,
    keep_bytes: 0,
    ..KEEP_ALL
};

fn segment_bytes(disk: &SimulatedFiles) -> usize {
    let files = files(disk.path()).into_iter();
    let segments = files.filter(|(name, _)| name.contains(".log") || name == "split");
    segments.map(|(_, bytes)| bytes.len()).sum()
}

fn journal_files(disk: &SimulatedFiles) -> usize {
    disk::names(&disk.path().join("journal")).unwrap().len()
}

/// Disk with one segment of 100 batches of 1 kB. A piece has 25 of them.
fn one_segment(seed: u64) -> SimulatedFiles {
    let disk = SimulatedFiles::mount(seed);
    fill(&mut *open(disk.path(), 200_000).unwrap(), 0..100, 1_000);
    disk
}

#[test]
fn each_limit_frees_the_beginning_of_a_segment_if_that_is_worth_a_copy() {
    let limits = |keep_bytes, keep_from_ms, is_urgent| Retention {
        keep_bytes,
        keep_from_ms,
        is_urgent,
        ..KEEP_ALL
    };
    for (retention, start) in [
        (DELETE_BELOW_70, 70),
        (limits(10_000, 0, false), 90),
        (limits(90_000, 0, false), 0),
        (limits(90_000, 0, true), 10),
        (limits(u64::MAX, 60, false), 60),
        (limits(u64::MAX, 40, false), 0),
        (limits(u64::MAX, 40, true), 40),
    ] {
        let disk = one_segment(0);
        let mut log = open(disk.path(), 200_000).unwrap();
        let before = segment_bytes(&disk);
        log.trim(retention).unwrap();
        let expected = if start == 0 { before } else { (100 - start) * 1_000 };
        assert!(
            segment_bytes(&disk).abs_diff(expected) <= before - 100_000,
            "{retention:?}"
        );
        fill(&mut *log, 100..101, 1_000);
        drop(log);
        disk.cut_power();
        let kept = Vec::from_iter((start as u64..101).map(|offset| sized(offset, 1_000)));
        let found = content(&*open(disk.path(), 200_000).unwrap()).unwrap().1;
        assert!(found == kept, "{retention:?}");
    }
}

#[test]
fn a_power_cut_at_any_step_of_a_split_keeps_the_records_and_the_next_trim_completes_it() {
    for step in 1.. {
        let disk = one_segment(step);
        let mut log = open(disk.path(), 200_000).unwrap();
        disk.cut_power_after(step);
        let is_done = log.trim(DELETE_BELOW_70).is_ok();
        drop(log);
        disk.cut_power();
        let mut log = open(disk.path(), 200_000).unwrap();
        let (offsets, batches, _) = content(&*log).unwrap();
        assert!([0..100, 70..100].contains(&offsets), "step {step}: {offsets:?}");
        assert!(batches.into_iter().eq(offsets.map(|offset| sized(offset, 1_000))));
        log.trim(DELETE_BELOW_70).unwrap();
        assert_eq!(
            (log.offsets(), segment_bytes(&disk)),
            (70..100, 30_000),
            "step {step}"
        );
        if is_done {
            assert!(step > 12, "only {step} steps");
            return;
        }
    }
}

#[test]
fn a_split_leaves_a_segment_alone_whose_kept_frames_are_damaged() {
    let disk = one_segment(0);
    let (name, _) = files(disk.path())
        .into_iter()
        .find(|(name, _)| name.contains(".log"))
        .unwrap();
    let segment = disk::File::change(&disk.path().join("7-3").join(name)).unwrap();
    segment.write_all_at(b"?", 85_500).unwrap();
    let mut log = open(disk.path(), 200_000).unwrap();
    log.trim(DELETE_BELOW_70).unwrap();
    assert_eq!((log.offsets(), log.damage_at(85).unwrap()), (0..100, 85..86));
}

#[test]
fn batches_in_the_journal_are_removed_without_room_for_them() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut log = store.open(REPLICA).unwrap();
    fill(&mut *log, 0..10, 100);
    log.append_shared(&Vec::from_iter((10..70).map(|offset| sized(offset, 1_000))))
        .unwrap();
    log.sync().unwrap();
    disk.fill(true);
    log.trim(DELETE_BELOW_70).unwrap();
    while store.flush().unwrap() {}
    assert_eq!((segment_bytes(&disk), journal_files(&disk)), (0, 0));
    drop((log, store));
    disk.cut_power();
    assert_eq!(open(disk.path(), 200_000).unwrap().offsets(), 70..70);
}

/// On btrfs, even the truncation of a journal file needs space.
#[test]
fn a_store_releases_its_ballast_if_the_recovery_of_its_journal_lacks_space() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), 200_000).unwrap();
    log.append_shared(&[sized(0, 100)]).unwrap();
    log.sync().unwrap();
    drop(log);
    let volume = SimulatedVolume::of(&[disk.path()]);
    volume.set_size(1 << 30);
    let ballast = Ballast::of(disk.path());
    ballast.hold(64 << 10).unwrap();
    assert!(ballast.held() > 0);

    // The simulated fault outlasts the release of the ballast.
    disk.fail_all_syncs(Some(ErrorKind::StorageFull));
    let error = SegmentStore::open(disk.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert_eq!(ballast.held(), 0);
    disk.make_room();
    assert_eq!(open(disk.path(), 200_000).unwrap().offsets(), 0..1);
}

#[test]
fn removed_batches_leave_the_journal_although_other_replicas_need_their_file() {
    for removal in ["trim", "delete", "clear"] {
        let disk = SimulatedFiles::mount(0);
        let store = SegmentStore::open(disk.path()).unwrap();
        let [mut log, mut other] = [REPLICA, (TopicId(8), 0)].map(|replica| store.open(replica).unwrap());
        for log in [&mut log, &mut other] {
            log.append_shared(&[sized(0, 100)]).unwrap();
            log.sync().unwrap();
        }
        log.save_checkpoint(b"").unwrap();
        while store.flush().unwrap() {}
        assert_eq!(journal_files(&disk), 1);
        if removal == "clear" {
            log.clear(70).unwrap();
        } else if removal == "delete" {
            drop(log);
            store.delete(REPLICA).unwrap();
        } else {
            log.trim(DELETE_BELOW_70).unwrap();
        }
        while store.flush().unwrap() {}
        assert_eq!(journal_files(&disk), 0);
        assert_eq!(content(&*other).unwrap().1, [sized(0, 100)]);
    }
}

#[test]
fn a_deletion_frees_the_segments_if_the_journal_has_no_room_for_its_reset() {
    let disk = one_segment(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut log = store.open(REPLICA).unwrap();
    // A large commit has no zeroes behind it that could take the reset.
    log.append_shared(&[sized(100, 100_000)]).unwrap();
    log.sync().unwrap();
    drop(log);
    disk.fill(true);
    // This disk stays full, whatever is removed.
    store.delete(REPLICA).unwrap_err();
    assert_eq!(segment_bytes(&disk), 0);
    drop(store);
    disk.cut_power();
    assert_eq!(open(disk.path(), 200_000).unwrap().offsets(), 101..101);
}

#[test]
fn a_lower_limit_of_memory_empties_the_journal_of_a_running_store() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut log = store.open(REPLICA).unwrap();
    log.append_shared(&[sized(0, 1_000)]).unwrap();
    log.sync().unwrap();
    store.limit_memory(500);
    while store.flush().unwrap() {}
    assert_eq!(journal_files(&disk), 0);
    assert_eq!(content(&*log).unwrap().1, [sized(0, 1_000)]);
}

#[test]
fn appends_go_to_the_segments_while_the_memory_of_the_journal_is_full() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    store.limit_memory(5_000);
    let mut log = store.open(REPLICA).unwrap();
    for offset in 0..50 {
        log.append_shared(&[sized(offset, 1_000)]).unwrap();
        log.sync().unwrap();
        let in_memory = store.journal.batches(REPLICA).len();
        assert!(in_memory <= 5, "{in_memory} batches");
    }
    assert_eq!(content(&*log).unwrap().1.len(), 50);
}
