//! Replicas that share the journal.

use std::{io::ErrorKind, ops::Range, path::PathBuf};

use rivven_cluster::{
    TopicId,
    disk::{self, SimulatedFiles, SimulatedVolume},
};

use super::{REPLICA, content, fill, sized, with_journal_files};
use crate::{Batch, LogStore, SegmentStore, StoredLog};

/// Size of an entry with a batch of [`sized`]`(_, 100)`.
const ENTRY_BYTES: usize = 36 + 76;

fn open_all(store: &SegmentStore, count: u32) -> Vec<Box<dyn StoredLog>> {
    (0..count)
        .map(|partition| store.open((TopicId(7), partition)).unwrap())
        .collect()
}

/// For each offset, appends a batch to every replica, and then syncs them all.
fn write_rounds(logs: &mut [Box<dyn StoredLog>], offsets: Range<u64>) {
    for offset in offsets {
        logs.iter_mut()
            .for_each(|log| log.append_shared(&[sized(offset, 100)]).unwrap());
        logs.iter().for_each(|log| log.sync().unwrap());
    }
}

fn batches(offsets: Range<u64>) -> Vec<Batch> {
    offsets.map(|offset| sized(offset, 100)).collect()
}

#[track_caller]
fn assert_all_have(store: &SegmentStore, count: u32, offsets: Range<u64>) {
    for log in open_all(store, count) {
        assert_eq!(content(&*log).unwrap().1, batches(offsets.clone()));
    }
}

fn flush(store: &SegmentStore) {
    assert!(
        (0..1_000).any(|_| !store.flush().unwrap()),
        "the flush never ends"
    );
}

fn journal_files(disk: &SimulatedFiles) -> Vec<PathBuf> {
    let dir = disk.path().join("journal");
    let mut names = disk::names(&dir).unwrap_or_default();
    names.sort();
    names.iter().map(|name| dir.join(name)).collect()
}

/// Disk on which two replicas have three batches each, only in the journal, where the byte `at` is wrong.
fn damaged_at(at: usize) -> SimulatedFiles {
    let disk = SimulatedFiles::mount(0);
    write_rounds(&mut open_all(&SegmentStore::open(disk.path()).unwrap(), 2), 0..3);
    let file = journal_files(&disk).remove(0);
    let mut bytes = disk::read(&file, u64::MAX).unwrap();
    bytes[at] ^= 1;
    disk::replace(&file, &bytes, 0o600).unwrap();
    disk
}

fn is_incomplete(disk: &SimulatedFiles, partition: u32) -> bool {
    crate::segments::is_incomplete(disk.path(), (TopicId(7), partition)).unwrap()
}

#[test]
fn sixty_replicas_share_one_sync_that_survives_a_power_cut() {
    let disk = SimulatedFiles::mount(0);
    let mut logs = open_all(&SegmentStore::open(disk.path()).unwrap(), 60);
    write_rounds(&mut logs, 0..1);
    let before = disk.counts().syncs;
    write_rounds(&mut logs, 1..11);
    assert_eq!(disk.counts().syncs - before, 10);
    disk.cut_power();
    drop(logs);
    let store = SegmentStore::open(disk.path()).unwrap();
    assert!(store.shares_syncs(), "the node would sync each replica alone");
    assert_eq!(store.list().unwrap().len(), 60);
    assert_all_have(&store, 60, 0..11);
}

#[test]
fn the_journal_stays_short_also_beside_a_closed_replica_and_is_empty_after_checkpoints() {
    let disk = SimulatedFiles::mount(0);
    let store = with_journal_files(SegmentStore::open(disk.path()).unwrap(), 1_000);
    let mut logs = open_all(&store, 3);
    write_rounds(&mut logs, 0..2);
    logs.pop();
    for offset in 2..100 {
        write_rounds(&mut logs, offset..offset + 1);
        flush(&store);
        assert!(journal_files(&disk).len() <= 5);
    }
    disk.cut_power();
    drop((logs, store));

    let store = SegmentStore::open(disk.path()).unwrap();
    open_all(&store, 3)
        .iter_mut()
        .for_each(|log| log.save_checkpoint(b"").unwrap());
    flush(&store);
    assert_eq!(journal_files(&disk), [] as [PathBuf; 0]);
    assert_all_have(&store, 2, 0..100);
    assert_eq!(
        content(&*store.open((TopicId(7), 2)).unwrap()).unwrap().1,
        batches(0..2)
    );
}

#[test]
fn a_read_from_the_journal_returns_one_batch_and_as_many_more_as_fit() {
    let disk = SimulatedFiles::mount(0);
    let mut logs = open_all(&SegmentStore::open(disk.path()).unwrap(), 1);
    write_rounds(&mut logs, 0..4);
    let size = sized(0, 100).bytes().len();
    for (max_bytes, end) in [(0, 2), (2 * size - 1, 2), (2 * size, 3), (usize::MAX, 4)] {
        assert_eq!(logs[0].read(1, max_bytes).unwrap(), batches(1..end));
    }
}

#[test]
fn a_journal_with_more_than_four_files_is_flushed() {
    for (written, left) in [(4, 4), (5, 0), (7, 0)] {
        let disk = SimulatedFiles::mount(0);
        let store = with_journal_files(SegmentStore::open(disk.path()).unwrap(), 1);
        let mut logs = open_all(&store, 2);
        write_rounds(&mut logs, 0..written);
        flush(&store);
        assert_eq!(journal_files(&disk).len(), left, "{written} files");
    }
}

#[test]
fn a_short_journal_flushes_only_the_replicas_that_have_a_mebibyte() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut logs = open_all(&store, 2);
    for (log, size) in logs.iter_mut().zip([100, 1 << 20]) {
        log.append_shared(&[sized(0, size)]).unwrap();
        log.sync().unwrap();
    }
    flush(&store);
    let is_in_memory = |partition| store.journal.has_batches((TopicId(7), partition));
    assert_eq!([0, 1].map(is_in_memory), [true, false]);
}

#[test]
fn only_a_large_append_flushes_the_journaled_batches_of_its_replica() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut logs = open_all(&store, 1);
    write_rounds(&mut logs, 0..1);
    for (offset, size, stays_in_journal) in [(1, 200 << 10, true), (2, 256 << 10, false)] {
        logs[0].append(&[sized(offset, size)]).unwrap();
        logs[0].sync().unwrap();
        assert_eq!(store.journal.has_batches((TopicId(7), 0)), stays_in_journal);
    }
}

#[test]
fn the_batches_of_a_closed_replica_move_to_a_new_file_only_if_a_largest_batch_fits_too() {
    for (free, moves) in [(Batch::MAX_BYTES, false), (Batch::MAX_BYTES + 1_000, true)] {
        let disk = SimulatedFiles::mount(0);
        let volume = SimulatedVolume::of(&[disk.path()]);
        volume.set_size(64 << 20);
        let store = SegmentStore::open(disk.path()).unwrap();
        write_rounds(&mut open_all(&store, 1), 0..1);
        let first = journal_files(&disk).remove(0);
        volume.fill(free as u64);
        flush(&store);
        assert_eq!(
            journal_files(&disk).contains(&first),
            !moves,
            "{free} bytes are free"
        );
        disk.cut_power();
        drop(store);
        assert_all_have(&SegmentStore::open(disk.path()).unwrap(), 1, 0..1);
    }
}

#[test]
fn only_commits_below_64_kib_are_followed_by_zeroes() {
    for (commit, zeroes) in [((64 << 10) - 1, 256 << 10), (64 << 10, 0)] {
        let disk = SimulatedFiles::mount(0);
        let mut log = SegmentStore::open(disk.path()).unwrap().open(REPLICA).unwrap();
        log.append_shared(&[sized(0, commit + 100 - ENTRY_BYTES)])
            .unwrap();
        log.sync().unwrap();
        let bytes = disk::read(&journal_files(&disk)[0], u64::MAX).unwrap();
        assert_eq!(bytes.len(), commit + zeroes);
    }
}

#[test]
fn files_with_a_name_that_no_journal_gives_are_left_alone() {
    let numbered = |number: u64| format!("{number:020}-{:016x}.journal", 1);
    for name in [
        "1-1.journal".to_owned(),
        numbered(u64::MAX / 2),
        numbered(u64::MAX),
    ] {
        let disk = SimulatedFiles::mount(0);
        write_rounds(&mut open_all(&SegmentStore::open(disk.path()).unwrap(), 1), 0..1);
        let foreign = disk.path().join("journal").join(name);
        disk::replace(&foreign, b"foreign", 0o600).unwrap();
        let store = SegmentStore::open(disk.path()).unwrap();
        flush(&store);
        assert_eq!(disk::read(&foreign, 100).unwrap(), b"foreign");
        assert_all_have(&store, 1, 0..1);
    }
}

/// Two named pipes pose as empty older files. Opening a pipe waits for its other end, so the batches move after the
/// reader has listed the files, and before it opens theirs.
#[cfg(unix)]
#[test]
fn a_reader_of_a_running_store_finds_batches_that_move_to_a_newer_file() {
    let store = tempfile::tempdir().unwrap();
    write_rounds(&mut open_all(&SegmentStore::open(store.path()).unwrap(), 1), 0..3);
    let dir = store.path().join("journal");
    let name = disk::names(&dir).unwrap().remove(0);
    let pipes = [1, 2].map(|salt| dir.join(format!("{:020}-{salt:016x}.journal", 0)));
    let made = std::process::Command::new("mkfifo")
        .args(&pipes)
        .status()
        .unwrap();
    assert!(made.success());
    let connect = |pipe: &PathBuf| std::fs::File::options().write(true).open(pipe).unwrap();
    // Not joined before the assertion: it waits for ever if the reader does not open the pipes.
    let mover = std::thread::Builder::new().spawn(move || {
        let first = connect(&pipes[0]);
        std::fs::rename(dir.join(&name), dir.join(name.replace("1-", "2-"))).unwrap();
        [first, connect(&pipes[1])]
    });
    let found = crate::segments::journaled(store.path(), (TopicId(7), 0));
    assert_eq!(found.unwrap(), batches(0..3));
    mover.unwrap().join().unwrap();
}

#[test]
fn a_journal_that_is_deleted_under_a_running_store_costs_no_batch() {
    for flushes in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let store = SegmentStore::open(dir.path()).unwrap();
        let mut logs = open_all(&store, 2);
        write_rounds(&mut logs, 0..3);
        std::fs::remove_dir_all(dir.path().join("journal")).unwrap();
        if flushes {
            flush(&store);
        }
        write_rounds(&mut logs, 3..5);
        drop((logs, store));
        assert_all_have(&SegmentStore::open(dir.path()).unwrap(), 2, 0..5);
        assert!(!dir.path().join("all.incomplete").exists());
    }
}

#[test]
fn a_store_that_was_continued_in_another_directory_is_incomplete_once_when_it_returns() {
    type Continue = fn(&SegmentStore);
    let in_segments: Continue = |store| fill(&mut *store.open(REPLICA).unwrap(), 0..1, 100);
    let in_journal: Continue = |store| write_rounds(&mut open_all(store, 2), 0..1);
    for (goes_on, is_marked) in [(in_segments, true), (in_journal, true), (|_| {}, false)] {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("store");
        let away = parent.path().join("away");
        let store = SegmentStore::open(&dir).unwrap();
        std::fs::rename(&dir, &away).unwrap();
        goes_on(&store);
        drop(store);
        for is_noticed in [is_marked, false] {
            SegmentStore::open(&away).unwrap();
            let mark = std::fs::remove_file(away.join("all.incomplete"));
            assert_eq!(mark.is_ok(), is_noticed);
        }
    }
}

#[test]
fn each_file_that_is_removed_from_a_stopped_store_is_noticed_once() {
    for missing in 0..3 {
        let disk = SimulatedFiles::mount(0);
        write_rounds(
            &mut open_all(
                &with_journal_files(SegmentStore::open(disk.path()).unwrap(), 1),
                2,
            ),
            0..3,
        );
        disk::remove(&journal_files(&disk)[missing]).unwrap();
        for is_noticed in [true, false] {
            SegmentStore::open(disk.path()).unwrap();
            assert_eq!(is_incomplete(&disk, 9), is_noticed);
            disk::remove(&disk.path().join("all.incomplete")).unwrap();
        }
    }
}

#[test]
fn a_file_that_is_cut_short_is_noticed_and_kept() {
    for size in (0..6 * ENTRY_BYTES as u64).step_by(ENTRY_BYTES / 4) {
        let disk = SimulatedFiles::mount(0);
        write_rounds(&mut open_all(&SegmentStore::open(disk.path()).unwrap(), 2), 0..3);
        let file = journal_files(&disk).remove(0);
        disk::File::change(&file).unwrap().set_len(size).unwrap();
        let rest = disk::read(&file, u64::MAX).unwrap();
        flush(&SegmentStore::open(disk.path()).unwrap());
        assert!(is_incomplete(&disk, 1), "{size} bytes");
        let checked = crate::offline::check(disk.path()).unwrap();
        assert!(checked.iter().all(|of| of.may_lack_end || of.offsets == (0..3)));
        let kept = disk::read(&file.with_extension("damaged"), u64::MAX).unwrap();
        assert!(kept.starts_with(&rest), "{size} bytes");
    }
}

#[test]
fn a_file_that_is_deleted_before_it_can_be_kept_leaves_no_empty_copy() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut logs = open_all(&store, 1);
    write_rounds(&mut logs, 0..3);
    logs[0].save_checkpoint(b"").unwrap();
    flush(&store);
    write_rounds(&mut logs, 3..6);
    drop((logs, store));
    let replica_dir = disk.path().join("7-0");
    for name in disk::names(&replica_dir).unwrap() {
        disk::remove(&replica_dir.join(name)).unwrap();
    }
    disk::remove_dir(&replica_dir).unwrap();

    let store = SegmentStore::open(disk.path()).unwrap();
    let file = journal_files(&disk).remove(0);
    disk::remove(&file).unwrap();
    // The replica lacks its first batches, so the store wants to keep the journal's files.
    open_all(&store, 1);
    assert!(is_incomplete(&disk, 0));
    assert!(!disk::exists(&file.with_extension("damaged")).unwrap());
}

/// The first open repairs the damage, so a later open no longer sees it.
#[test]
fn a_damaged_file_is_kept_although_the_store_closes_before_its_flush() {
    // Damage of the first entry's batch, and of its prefix.
    for at in [100, 0] {
        let disk = damaged_at(at);
        let file = journal_files(&disk).remove(0);
        crate::offline::check(disk.path()).unwrap();
        let bytes = disk::read(&file, u64::MAX).unwrap();
        disk.cut_power();
        flush(&SegmentStore::open(disk.path()).unwrap());
        let kept = disk::read(&file.with_extension("damaged"), u64::MAX).ok();
        assert!(kept == Some(bytes), "byte {at}");
    }
}

#[test]
fn a_file_that_is_emptied_under_a_running_store_costs_no_batch() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let mut logs = open_all(&store, 2);
    write_rounds(&mut logs, 0..3);
    disk::File::change(&journal_files(&disk)[0])
        .unwrap()
        .set_len(0)
        .unwrap();
    drop((logs, store));
    assert_all_have(&SegmentStore::open(disk.path()).unwrap(), 2, 0..3);
    assert!(!is_incomplete(&disk, 0));
}

#[test]
fn a_damaged_end_in_the_list_makes_no_replica_suspect_a_loss() {
    for at in 46..63 {
        let disk = SimulatedFiles::mount(0);
        write_rounds(&mut open_all(&SegmentStore::open(disk.path()).unwrap(), 2), 0..3);
        let list = disk::File::change(&disk.path().join("journal.list")).unwrap();
        assert_eq!(list.size().unwrap(), 64);
        list.write_all_at(b"f", at).unwrap();
        assert_all_have(&SegmentStore::open(disk.path()).unwrap(), 2, 0..3);
        assert!(!is_incomplete(&disk, 0), "byte {at}");
    }
}

#[test]
fn a_damaged_batch_fails_only_its_replica_and_a_salvage_keeps_the_others() {
    let disk = damaged_at(2 * ENTRY_BYTES + 100);
    let store = SegmentStore::open(disk.path()).unwrap();
    let error = store.open((TopicId(7), 0)).err().unwrap();
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    assert_eq!(
        [0, 1].map(|partition| is_incomplete(&disk, partition)),
        [true, false]
    );
    assert_eq!(
        content(&*store.open((TopicId(7), 1)).unwrap()).unwrap().1,
        batches(0..3)
    );
    flush(&store);
    assert!(
        journal_files(&disk)[0]
            .extension()
            .is_some_and(|end| end == "damaged")
    );

    disk::create_dir(&disk.path().join("7-0")).unwrap();
    let salvaged = SegmentStore::open(disk.path().join("salvage")).unwrap();
    salvaged.salvage((TopicId(7), 0), &store).unwrap();
    let log = salvaged.open((TopicId(7), 0)).unwrap();
    let read = [0, 1, 2].map(|offset| log.read(offset, 0).ok());
    assert_eq!(read, [Some(batches(0..1)), None, Some(batches(2..3))]);
}

#[test]
fn no_wrong_byte_shortens_a_replica_in_silence() {
    for at in (0..6 * ENTRY_BYTES).step_by(7) {
        let disk = damaged_at(at);
        let store = SegmentStore::open(disk.path()).unwrap();
        let whole = [0, 1].map(|partition| {
            let found = store.open((TopicId(7), partition)).and_then(|log| content(&*log));
            let is_whole = found.is_ok_and(|(_, found, _)| found == batches(0..3));
            assert!(is_whole || is_incomplete(&disk, partition), "byte {at}");
            is_whole
        });
        assert_eq!(whole.iter().filter(|is_whole| **is_whole).count(), 1, "byte {at}");
    }
}

#[test]
fn a_store_begins_at_version_2_and_one_of_version_1_is_raised() {
    let disk = SimulatedFiles::mount(0);
    let path = disk.path().join("format");
    drop(SegmentStore::open(disk.path()).unwrap());
    assert_eq!(disk::read(&path, 100).unwrap(), b"rivven-log 2\n");

    disk::replace(&path, b"rivven-log 1\n", 0o600).unwrap();
    drop(SegmentStore::open(disk.path()).unwrap());
    assert_eq!(disk::read(&path, 100).unwrap(), b"rivven-log 2\n");
}

#[test]
fn deleted_files_count_as_lost_but_files_that_no_flush_has_created_do_not() {
    let dir = tempfile::tempdir().unwrap();
    let store = SegmentStore::open(dir.path()).unwrap();
    let mut logs = [store.open(REPLICA).unwrap()];
    write_rounds(&mut logs, 0..3);
    assert!(!store.has_lost_files(REPLICA));

    // The checkpoint makes the replica's directory.
    logs[0].save_checkpoint(b"").unwrap();
    flush(&store);
    assert!(!store.has_lost_files(REPLICA));

    std::fs::remove_dir_all(dir.path().join("7-3")).unwrap();
    assert!(store.has_lost_files(REPLICA));
}
