//! Directories and streams without a cluster. `rivven-node` tests the commands with real nodes.

mod model;
mod signatures;

use std::{
    assert_matches,
    cmp::Ordering,
    fs,
    io::Cursor,
    num::NonZeroUsize,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use rivven_cluster::{LeaderEpoch, Position, TopicId};
use rivven_group::Offset;
use rivven_log::Batch;

use crate::{
    Archive, ArchiveError, Progress, RestoreTarget, SaveOptions, SavedPartition, SavedTopic, Selection,
    TopicInfo,
    directory::{layout::Kind, writer::DirectoryWriter},
    list,
    manifest::{Founding, GroupOffsets},
    restore::changed_offsets,
    verify,
};

const ID: TopicId = TopicId(7);

fn topic(taken_ms: u64) -> SavedTopic {
    SavedTopic {
        info: TopicInfo {
            name: "orders".into(),
            ..TopicInfo::default()
        },
        id: ID,
        taken_ms,
        partitions: Vec::new(),
        groups: GroupOffsets::new(),
        is_unproven: false,
        founding: None,
    }
}

fn open(dir: &Path, taken_ms: u64, keep: usize) -> Arc<DirectoryWriter> {
    let mut options = SaveOptions::new("cluster".into(), Vec::new());
    options.keep = NonZeroUsize::new(keep);
    Arc::new(DirectoryWriter::open(dir, taken_ms, &options, [None].into()).unwrap())
}

/// Copies a partition with these offsets. Returns its topic, and the number of records that the directory lacked.
fn copy(directory: &Arc<DirectoryWriter>, taken_ms: u64, offsets: Range<u64>) -> (SavedTopic, u64) {
    let writer = Arc::clone(directory).partition(ID, 0, directory.head(ID, 0), offsets.start);
    let new = writer.saved.offsets.end..offsets.end;
    let batches: Vec<_> = new
        .map(|offset| Batch::placeholder(LeaderEpoch(1), offset..offset + 1))
        .collect();
    let mut topic = topic(taken_ms);
    topic
        .partitions
        .push(writer.append(&batches).unwrap().sync().unwrap().saved);
    (topic, batches.len() as u64)
}

fn save(dir: &Path, taken_ms: u64, keep: usize, offsets: Range<u64>) -> u64 {
    let directory = open(dir, taken_ms, keep);
    let (topic, new) = copy(&directory, taken_ms, offsets);
    directory.finish(vec![topic], |_| true, Kind::Complete).unwrap();
    new
}

fn batches(mut archive: Archive) -> Result<Vec<Batch>, ArchiveError> {
    let mut batches = Vec::new();
    while let Some(chunk) = archive.next()? {
        batches.extend(chunk.batches);
    }
    Ok(batches)
}

fn offsets(dir: &Path, selection: &Selection) -> Vec<u64> {
    let batches = batches(Archive::open(dir, selection).unwrap()).unwrap();
    batches
        .iter()
        .flat_map(|batch| batch.offset()..batch.end())
        .collect()
}

fn numbers(dir: &Path) -> Vec<u64> {
    list(dir).unwrap().map(|listed| listed.number).collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir.join("batches"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

/// `bytes` cut at each length, and with a change of each byte.
fn damaged(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..bytes.len()).flat_map(|at| {
        let mut changed = bytes.to_vec();
        changed[at] ^= 1 << (at % 8);
        [bytes[..at].to_vec(), changed]
    })
}

#[test]
fn a_backup_adds_what_is_new_and_a_time_selects_the_first_one_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_eq!(save(dir, 100, 0, 0..2), 2);
    assert_eq!(save(dir, 200, 0, 1..3), 1);
    assert_eq!(save(dir, 300, 0, 8..9), 1);
    let until = |until_ms| {
        offsets(
            dir,
            &Selection {
                until_ms,
                ..Selection::default()
            },
        )
    };
    assert_eq!(until(Some(100)), [0, 1]);
    assert_eq!(until(Some(101)), [1, 2]);
    assert_eq!(until(Some(999)), [8]);
    assert_eq!(until(None), [8]);
    assert_eq!(files(dir).len(), 2);
    assert_eq!(save(dir, 400, 2, 8..9), 0);
    assert_eq!(numbers(dir), [3, 4]);
    assert_eq!(files(dir).len(), 1);
}

#[test]
fn the_backups_of_a_founding_stay_until_it_is_known_as_own() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let directory = open(dir, 100, 1);
    let (mut earlier, _) = copy(&directory, 100, 0..2);
    earlier.founding = Some(Founding {
        id: "earlier".into(),
        directory: String::new(),
    });
    directory.finish(vec![earlier], |_| true, Kind::Complete).unwrap();
    drop(directory);
    save(dir, 200, 1, 5..6);
    save(dir, 300, 1, 6..7);
    assert_eq!(numbers(dir), [1, 3]);

    open(dir, 400, 1).adopt([Some("earlier".into())].into()).unwrap();
    assert_eq!(numbers(dir), [3]);
}

#[test]
fn an_interrupted_backup_is_continued_and_harms_no_earlier_one() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 100, 1, 0..2);
    let interrupted = open(dir, 200, 1);
    copy(&interrupted, 200, 0..4);
    interrupted.store_heads().unwrap();
    drop(interrupted);
    let file = &files(dir)[0];
    fs::write(file, [fs::read(file).unwrap(), b"half a batch".to_vec()].concat()).unwrap();
    assert_eq!(offsets(dir, &Selection::default()), [0, 1]);
    assert_eq!(save(dir, 300, 1, 0..5), 1);
    assert_eq!(offsets(dir, &Selection::default()), [0, 1, 2, 3, 4]);
}

#[test]
fn neither_failed_attempts_nor_lost_records_push_a_good_backup_out() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 100, 1, 0..2);
    for taken_ms in [200, 300] {
        open(dir, taken_ms, 1)
            .finish(Vec::new(), |_| true, Kind::Incomplete)
            .unwrap();
    }
    assert_eq!(numbers(dir), [1, 3]);
    open(dir, 400, 1).keep_previous().unwrap();
    for taken_ms in [500, 600] {
        open(dir, taken_ms, 1)
            .finish(Vec::new(), |_| false, Kind::Complete)
            .unwrap();
    }
    assert_eq!(numbers(dir), [3, 5]);
    let by_name = Selection {
        topics: vec!["orders".into()],
        ..Selection::default()
    };
    assert_eq!(offsets(dir, &by_name), [0, 1]);
}

#[test]
fn a_manifest_that_cannot_be_read_for_a_while_keeps_its_version() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 100, 2, 0..2);
    save(dir, 200, 2, 2..4);
    let manifest = dir.join("000001.manifest");
    let intact = fs::read(&manifest).unwrap();
    fs::remove_file(&manifest).unwrap();
    fs::create_dir(&manifest).unwrap();
    for taken_ms in [300, 400, 500] {
        open(dir, taken_ms, 2)
            .finish(Vec::new(), |_| true, Kind::Incomplete)
            .unwrap();
    }
    fs::remove_dir(&manifest).unwrap();
    fs::write(&manifest, intact).unwrap();
    assert_eq!(numbers(dir), [1, 2, 4, 5]);
    assert!(verify(dir, None, &Progress::default()).unwrap().is_empty());
}

#[test]
fn a_directory_has_one_writer_and_one_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let refusal = |cluster: &str| {
        DirectoryWriter::open(
            dir.path(),
            0,
            &SaveOptions::new(cluster.into(), Vec::new()),
            [None].into(),
        )
        .err()
    };
    save(dir.path(), 100, 0, 0..1);
    assert_matches!(refusal("other"), Some(ArchiveError::OtherCluster { .. }));
    let _writer = open(dir.path(), 200, 0);
    assert_matches!(refusal("cluster"), Some(ArchiveError::Locked { .. }));
}

#[test]
fn any_changed_cut_or_missing_file_is_named_and_the_next_backup_is_whole() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 100, 0, 0..1);
    save(dir, 200, 0, 0..3);
    let batches_file = files(dir).remove(0);
    for file in [&batches_file, &dir.join("000002.manifest")] {
        let intact = fs::read(file).unwrap();
        for bytes in damaged(&intact).map(Some).chain([None]) {
            bytes
                .map_or_else(|| fs::remove_file(file), |bytes| fs::write(file, bytes))
                .unwrap();
            let found = verify(dir, None, &Progress::default()).unwrap();
            assert_matches!(&found[..], [ArchiveError::Damaged { path, .. }] if path == file);
            assert!(
                Archive::open(dir, &Selection::default())
                    .and_then(batches)
                    .is_err()
            );
        }
        fs::write(file, intact).unwrap();
    }
    fs::remove_file(batches_file).unwrap();
    assert_eq!(save(dir, 300, 1, 0..3), 3);
    assert!(verify(dir, None, &Progress::default()).unwrap().is_empty());
}

#[test]
fn a_backup_never_builds_on_a_changed_file() {
    const WEEK_MS: u64 = 7 * 86_400_000;
    // A run appends to a recent file, and only refers to an old one.
    for later_ms in [200, 2 * WEEK_MS] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        save(dir, 100, 2, 0..3);
        let file = files(dir).remove(0);
        let mut bytes = fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file, bytes).unwrap();

        let directory = open(dir, later_ms, 2);
        let (topic, copied) = copy(&directory, later_ms, 0..4);
        assert_eq!(copied, 4);
        let found = directory.take_damage();
        assert_matches!(&found[..], [ArchiveError::Damaged { path, .. }] if *path == file);
        directory.finish(vec![topic], |_| true, Kind::Complete).unwrap();
        drop(directory);
        assert_eq!(offsets(dir, &Selection::default()), [0, 1, 2, 3]);

        assert_eq!(save(dir, later_ms + 1, 2, 0..5), 1);
        assert!(verify(dir, None, &Progress::default()).unwrap().is_empty());
    }
}

#[test]
fn all_backups_that_a_cluster_does_not_know_outlive_its_own() {
    for (known_s, kept) in [
        (None, vec![1, 2, 3, 7]),
        (Some(1), vec![2, 3, 7]),
        (Some(3), vec![3, 7]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        for day in 1..=3 {
            save(dir, day * 1_000, 3, day..day + 1);
        }
        let directory = open(dir, 4_000, 3);
        directory.keep_previous().unwrap();
        directory.keep_unknown(known_s).unwrap();
        drop(directory);
        for day in 4..=7 {
            save(dir, day * 1_000, 1, 0..0);
        }
        assert_eq!(numbers(dir), kept);
    }
}

#[test]
fn a_time_selects_no_earlier_backup_whose_clock_was_ahead() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 9_000, 0, 0..1);
    save(dir, 200, 0, 0..2);
    save(dir, 300, 0, 0..3);
    let selection = Selection {
        until_ms: Some(150),
        ..Selection::default()
    };
    assert_eq!(offsets(dir, &selection), [0, 1]);
}

#[test]
fn versions_of_a_topic_are_ordered_by_their_records() {
    let version = |taken_ms, ends: [u64; 2], time_ms| SavedTopic {
        partitions: Vec::from(ends.map(|end| SavedPartition {
            time_ms,
            ..SavedPartition::empty_at(end)
        })),
        ..topic(taken_ms)
    };
    let own = version(100, [5, 5], 50);
    assert_eq!(
        own.compare_records(&version(900, [5, 4], 40)),
        Some(Ordering::Greater)
    );
    assert_eq!(
        own.compare_records(&version(900, [5, 5], 50)),
        Some(Ordering::Equal)
    );
    assert_eq!(own.compare_records(&version(10, [6, 5], 0)), Some(Ordering::Less));
    assert_eq!(own.compare_records(&version(10, [6, 4], 50)), None);
    // The longer log of a cluster that was lost before this one began.
    assert_eq!(own.compare_records(&version(10, [9, 9], 5)), None);
}

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
}

fn read_stream(bytes: Vec<u8>) -> Result<Vec<Batch>, ArchiveError> {
    Archive::read(
        Box::new(Cursor::new(bytes)),
        Path::new("pipe"),
        &Selection::default(),
    )
    .and_then(batches)
}

#[test]
fn the_backups_of_format_1_stay_readable() {
    let archive = Archive::open(&golden("1"), &Selection::default()).unwrap();
    let topic = &archive.topics()[0];
    assert_eq!(topic.info.settings["retention-time"], "7d");
    assert_eq!(topic.partitions[0].offsets, 1..4);
    assert_eq!(topic.groups["billing"][&0].position, 3);
    let batches = batches(archive).unwrap();
    assert!(batches.last().unwrap().bytes().ends_with(b"soup"));
    assert_eq!(
        read_stream(fs::read(golden("1.stream")).unwrap()).unwrap(),
        batches
    );
}

#[test]
fn any_changed_cut_or_extended_stream_is_refused() {
    let intact = fs::read(golden("1.stream")).unwrap();
    for bytes in damaged(&intact).chain([intact.repeat(2)]) {
        assert!(read_stream(bytes).is_err());
    }
}

/// Offset that is written for a partition with the records 10 to 19.
fn written(saved: u64, present: Option<u64>, keeps_epochs: bool) -> Option<u64> {
    written_in(ID, saved, present, keeps_epochs)
}

fn written_in(id: TopicId, saved: u64, present: Option<u64>, keeps_epochs: bool) -> Option<u64> {
    let of_group = |offset: Offset| GroupOffsets::from([("g".into(), [(0, offset)].into())]);
    let mut topic = topic(0);
    topic.groups = of_group(saved.into());
    let mut target = RestoreTarget::new("orders");
    target.partitions_with_saved_epochs = keeps_epochs.into();
    let present = present.map(|offset| of_group(Position::new(LeaderEpoch(1), offset).into()));
    let changes = changed_offsets(
        &topic,
        &target,
        id,
        std::slice::from_ref(&(10..20)),
        present.unwrap_or_default(),
    );
    changes["g"].get(&0).map(|offset| offset.position)
}

#[test]
fn a_group_keeps_a_readable_offset_and_never_stands_beyond_the_end() {
    assert_eq!(written(15, None, false), Some(15));
    assert_eq!(written(25, None, false), Some(20));
    assert_eq!(written(15, Some(12), true), None);
    assert_eq!(written(15, Some(12), false), Some(12));
    assert_eq!(written(15, Some(25), true), Some(20));
    assert_eq!(written(15, Some(5), true), Some(15));
}

#[test]
fn a_list_of_failed_records_ends_with_the_restored_records() {
    // Record 12 has failed, and the next new one has this epoch and offset.
    let listing = |epoch: u64, next: u64| {
        let numbers = [12, epoch, next, 12].map(u64::to_be_bytes).concat();
        let offset = Offset::new(12, [b"RVF1\x01".as_slice(), &numbers, &[0; 6]].concat());
        GroupOffsets::from([("g".into(), [(0, offset)].into())])
    };
    let mut topic = topic(0);
    topic.groups = listing(3, 90);
    let mut target = RestoreTarget::new("orders");
    target.partitions_with_saved_epochs = 1;
    for present in [GroupOffsets::new(), listing(3, 70)] {
        let changes = changed_offsets(&topic, &target, ID, std::slice::from_ref(&(10..20)), present);
        assert_eq!(changes, listing(0, 20));
    }
    // A list that fits is left alone, so the members of its group may keep running.
    let changes = changed_offsets(
        &topic,
        &target,
        ID,
        std::slice::from_ref(&(10..20)),
        listing(3, 18),
    );
    assert!(changes["g"].is_empty());
}

#[test]
fn an_offset_in_another_topic_of_the_same_name_skips_nothing() {
    assert_eq!(written_in(TopicId(6), 12, Some(15), false), Some(12));
}

#[test]
fn the_backup_before_a_time_is_named_if_its_records_were_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 100, 0, 0..2);
    save(dir, 200, 0, 0..3);
    save(dir, 300, 0, 8..9);
    let earlier = |until_ms| {
        let selection = Selection {
            until_ms,
            ..Selection::default()
        };
        Archive::open(dir, &selection)
            .unwrap()
            .earlier_records()
            .remove("orders")
    };
    assert_eq!(earlier(Some(150)), None);
    assert_eq!(earlier(Some(250)), Some(2));
    assert_eq!(earlier(Some(350)), None);
    assert_eq!(earlier(None), None);
}

#[test]
fn records_that_only_an_earlier_backup_has_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let omitted = || {
        let archive = Archive::open(dir, &Selection::default()).unwrap();
        Vec::from_iter(
            archive
                .omissions(&[])
                .iter()
                .map(|found| (found.backup, found.records, found.further_records)),
        )
    };
    save(dir, 100, 0, 0..3);
    save(dir, 200, 0, 0..5);
    assert_eq!(omitted(), []);
    save(dir, 300, 0, 5..5);
    save(dir, 400, 0, 5..6);
    assert_eq!(omitted(), [(2, 5, 0)]);
    save(dir, 500, 0, 6..7);
    assert_eq!(omitted(), [(2, 5, 1)]);
}

#[test]
fn a_copy_that_was_made_during_a_save_gives_the_backup_before() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    save(dir, 100, 0, 0..2);
    let file = files(dir).remove(0);
    let copied_early = fs::read(&file).unwrap();
    save(dir, 200, 0, 0..4);
    fs::write(file, copied_early).unwrap();
    let selection = Selection {
        skips_unfinished: true,
        ..Selection::default()
    };
    assert_eq!(offsets(dir, &selection), [0, 1]);
    assert_eq!(Archive::open(dir, &selection).unwrap().skipped().len(), 1);
}
