//! Damage is harmless or reported, and is told apart from an interrupted write.

use std::{io::ErrorKind, ops::Range};

use rivven_cluster::disk::SimulatedFiles;
use rivven_types::internal::SplitMix64;

use super::{KEEP_ALL, REPLICA, content, disk_with, files, fill, open, sized};
use crate::{
    Batch, LogStore, Retention, SegmentStore,
    conformance::operation::{batch, below},
    segments::{frame::Prefix, state},
};

type Files = Vec<(String, Vec<u8>)>;

/// Three segments with two frames of 100 bytes each, a checkpoint and the state.
fn sample() -> Files {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), 200).unwrap();
    fill(&mut *log, 0..6, 100);
    log.save_checkpoint(b"checkpoint").unwrap();
    files(disk.path())
}

/// Reads all, and returns the number of batches or the report of damage.
fn outcome(files: &Files) -> Result<usize, String> {
    let disk = disk_with(files);
    let found = open(disk.path(), 200).and_then(|log| content(&*log));
    found.map(|(_, batches, _)| batches.len()).map_err(|error| {
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
        assert_eq!(&super::files(disk.path()), files, "damaged files are kept");
        let store = SegmentStore::open(disk.path()).unwrap();
        assert_eq!(store.list().unwrap(), [REPLICA]);
        store.delete(REPLICA).unwrap();
        assert_eq!(super::files(disk.path()), []);
        error.to_string()
    })
}

#[track_caller]
fn assert_damage(files: &Files, name: &str, at: usize) {
    let report = outcome(files).unwrap_err();
    assert!(
        report.contains(&format!("{name} is damaged at byte {at}:")),
        "{report}"
    );
}

#[test]
fn every_flipped_bit_and_every_cut_is_reported_with_file_and_position() {
    let sample = sample();
    for (number, (name, bytes)) in sample.iter().enumerate() {
        let is_segment = name.ends_with(".log");
        for at in 0..bytes.len().min(240) {
            let mut flipped = sample.clone();
            let mut cut = sample.clone();
            flipped[number].1[at] ^= 1 << (at % 8);
            cut[number].1.truncate(at);
            if at >= 200 {
                assert_eq!(
                    [outcome(&flipped), outcome(&cut)],
                    [Ok(6), Ok(6)],
                    "behind the frames"
                );
                continue;
            }
            assert_damage(&flipped, name, if is_segment { at / 100 * 100 } else { 0 });
            assert_damage(&cut, name, if is_segment { at } else { 0 });
        }
    }
}

#[test]
fn every_missing_file_is_reported() {
    let sample = sample();
    // A gap is reported at the end of the segment before it.
    for (missing, named, at) in [(0, 0, 0), (1, 0, 200), (2, 2, 0), (3, 3, 0), (4, 4, 0)] {
        let mut files = sample.clone();
        files.remove(missing);
        assert_damage(&files, &sample[named].0, at);
    }
}

#[test]
fn a_missing_active_segment_is_reported_after_a_power_cut() {
    for seed in 0..16 {
        let disk = SimulatedFiles::mount(seed);
        fill(&mut *open(disk.path(), 200).unwrap(), 0..3, 100);
        disk.cut_power();
        let mut files = files(disk.path());
        let (active, _) = files.remove(1);
        assert_damage(&files, &active, 0);
    }
}

/// Checks that the batches outside `hole` can be read, and that patches of `step` batches, from both ends in turn,
/// bring back the rest.
fn check_hole(disk: &SimulatedFiles, (count, size): (u64, usize), hole: Range<u64>, step: usize) {
    let mut log = open(disk.path(), 200).unwrap();
    for offset in (0..count).rev() {
        let is_damaged = hole.contains(&offset);
        let expected = (!is_damaged).then(|| vec![sized(offset, size)]);
        assert_eq!(
            log.read(offset, 0).ok(),
            expected,
            "offset {offset} beside {hole:?}"
        );
        let damage = if is_damaged { hole.clone() } else { offset..offset };
        assert_eq!(log.damage_at(offset).unwrap(), damage);
    }
    let other_size = [sized(
        hole.start,
        size * usize::try_from(hole.end - hole.start).unwrap() + 1,
    )];
    assert_eq!(
        log.patch(&other_size).unwrap_err().kind(),
        ErrorKind::InvalidInput
    );
    let copies: Vec<_> = hole.map(|offset| sized(offset, size)).collect();
    let mut patches = copies.chunks(step);
    while let Some(last) = patches.next_back() {
        log.patch(last).unwrap();
        log.patch(patches.next().unwrap_or_default()).unwrap();
    }
    fill(&mut *log, count..count + 1, size);
    drop(log);
    disk.cut_power();
    let (_, batches, _) = content(&*open(disk.path(), 200).unwrap()).unwrap();
    assert!(
        batches
            .into_iter()
            .eq((0..=count).map(|offset| sized(offset, size)))
    );
}

#[test]
fn a_hole_costs_only_its_batches_and_can_be_patched() {
    let sample = sample();
    for segment in 0..3 {
        for at in (0..200).step_by(7) {
            let mut files = sample.clone();
            files[segment].1[at] ^= 1;
            let offset = (2 * segment + at / 100) as u64;
            check_hole(&disk_with(&files), (6, 100), offset..offset + 1, 1);
        }
    }
    for (missing, hole, step) in [(0, 0..2, 1), (0, 0..2, 2), (1, 2..4, 1)] {
        let mut files = sample.clone();
        files.remove(missing);
        check_hole(&disk_with(&files), (6, 100), hole, step);
    }
}

#[test]
fn a_hole_is_found_wherever_the_index_points() {
    let disk = SimulatedFiles::mount(0);
    fill(&mut *open(disk.path(), u64::MAX).unwrap(), 0..30, 10_000);
    for (bytes, hole) in [
        (70_000..70_001, 7..8),
        (55_000..225_000, 5..23),
        (0..150_000, 0..15),
    ] {
        let mut files = files(disk.path());
        files[1].1[bytes].iter_mut().for_each(|byte| *byte = !*byte);
        check_hole(&disk_with(&files), (30, 10_000), hole, 4);
    }
}

#[test]
fn a_page_that_the_disk_cannot_read_is_a_hole() {
    for (byte, hole) in [(0, 0..2), (20_000, 5..7), (70_000, 23..25)] {
        let disk = SimulatedFiles::mount(0);
        fill(&mut *open(disk.path(), u64::MAX).unwrap(), 0..30, 3_000);
        let segment = disk.path().join("7-3").join(&files(disk.path())[1].0);
        disk.make_unreadable(&segment, byte).unwrap();
        check_hole(&disk, (30, 3_000), hole, 1);
    }
}

/// A hole is overwritten with another replica's batches, so only damage may count as one.
#[test]
fn a_read_that_fails_for_another_reason_is_no_hole() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), u64::MAX).unwrap();
    fill(&mut *log, 0..4, 100);
    disk.close_files();
    assert_ne!(log.read(0, 0).unwrap_err().kind(), ErrorKind::InvalidData);
    assert!(log.damage_at(0).is_err());
}

#[test]
fn retention_removes_a_hole_with_the_next_intact_batch() {
    let disk = disk_with(&sample()[1..]);
    let mut log = open(disk.path(), 200).unwrap();
    for (keep_from_ms, start) in [(2, 0), (3, 2)] {
        log.trim(Retention {
            keep_from_ms,
            ..KEEP_ALL
        })
        .unwrap();
        assert_eq!(log.offsets(), start..6);
    }
}

#[test]
fn a_salvage_skips_a_frame_that_was_written_to_the_wrong_place() {
    let disk = SimulatedFiles::mount(0);
    fill(&mut *open(disk.path(), u64::MAX).unwrap(), 0..4, 100);
    let mut files = files(disk.path());
    files[0].1.copy_within(300..400, 100);
    let disk = disk_with(&files);
    let damaged = SegmentStore::open(disk.path()).unwrap();
    let salvaged = SegmentStore::open(disk.path().join("salvage")).unwrap();
    salvaged.salvage(REPLICA, &damaged).unwrap();
    let log = salvaged.open(REPLICA).unwrap();
    for offset in 0..4 {
        let expected = (offset != 1).then(|| vec![sized(offset, 100)]);
        assert_eq!(log.read(offset, 0).ok(), expected);
    }
}

#[test]
fn a_salvage_recovers_a_checkpoint_of_the_largest_size() {
    let disk = SimulatedFiles::mount(0);
    let store = SegmentStore::open(disk.path()).unwrap();
    let checkpoint = vec![1; 4 << 20];
    let mut log = store.open(REPLICA).unwrap();
    fill(&mut *log, 0..1, 100);
    log.save_checkpoint(&checkpoint).unwrap();
    drop(log);
    let salvaged = SegmentStore::open(disk.path().join("salvage")).unwrap();
    assert!(salvaged.salvage(REPLICA, &store).unwrap() == checkpoint);
}

#[test]
fn segment_of_another_replica_is_damage() {
    let mut files = sample();
    files[1] = sample().swap_remove(1);
    assert_damage(&files, &files[1].0, 0);
}

/// One segment with a frame of 1,000 bytes, then these groups of frames, each synced at once. The state is that after
/// the first frame, as a power cut may leave it.
fn with_old_state(groups: &[u64], segment_bytes: u64) -> Files {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), segment_bytes).unwrap();
    fill(&mut *log, 0..1, 1000);
    let state = files(disk.path()).pop().unwrap();
    for count in groups {
        for _ in 0..*count {
            log.append(&[sized(log.offsets().end, 1000)]).unwrap();
        }
        log.sync().unwrap();
    }
    let mut files = files(disk.path());
    *files.last_mut().unwrap() = state;
    files
}

#[test]
fn hole_is_damage_only_if_a_later_frame_knows_that_it_was_synced() {
    let with_hole = |groups| {
        let mut files = with_old_state(groups, u64::MAX);
        assert_eq!(outcome(&files), Ok(5));
        files[0].1[2048..2560].fill(0);
        files
    };
    assert_eq!(outcome(&with_hole(&[1, 3])), Ok(2));
    let files = with_hole(&[3, 1]);
    assert_damage(&files, &files[0].0, 2000);
}

#[test]
fn state_older_than_a_segment_is_damage() {
    assert_damage(&with_old_state(&[1, 1], 2000), "state", 0);
}

#[test]
fn record_cannot_pass_for_a_frame() {
    let mut files = with_old_state(&[], u64::MAX);
    let salt = u64::from_le_bytes(files[1].1[8..16].try_into().unwrap());
    let prefix = Prefix {
        generation: 0,
        synced: 1100,
        newest_ms: 0,
    };
    for (salt, is_believed) in [(salt, true), (0, false)] {
        let mut frame = Vec::new();
        prefix.encode(salt, 1100, &sized(2, 100), &mut frame);
        files[0].1[1100..1200].copy_from_slice(&frame);
        assert_eq!(outcome(&files).is_err(), is_believed);
    }
}

#[test]
fn truncated_batches_do_not_return_if_the_file_keeps_them() {
    let disk = SimulatedFiles::mount(0);
    let mut log = open(disk.path(), u64::MAX).unwrap();
    fill(&mut *log, 0..4, 100);
    let old = files(disk.path()).swap_remove(0).1;
    log.truncate(1).unwrap();
    fill(&mut *log, 1..2, 100);
    let mut files = files(disk.path());
    files[0].1.splice(200.., old[200..].iter().copied());
    assert_eq!(outcome(&files), Ok(2));
}

#[test]
fn index_is_used_and_rebuilt() {
    let disk = SimulatedFiles::mount(0);
    fill(&mut *open(disk.path(), u64::MAX).unwrap(), 0..30, 10_000);
    let sample = files(disk.path());
    let index = &sample[0].1;
    assert_eq!(index.len(), 4 * 16);
    let read = |files: &Files, offset| {
        let disk = disk_with(files);
        let batches = open(disk.path(), u64::MAX).unwrap().read(offset, 0).unwrap();
        assert_eq!(batches, [sized(offset, 10_000)]);
        super::files(disk.path())
    };

    let mut damaged = sample.clone();
    damaged[1].1[..250_000].fill(0);
    read(&damaged, 29);

    assert_eq!(read(&sample[1..].to_vec(), 29), sample);
    for at in 0..index.len() {
        let mut flipped = sample.clone();
        let mut cut = sample.clone();
        flipped[0].1[at] ^= 1 << (at % 8);
        cut[0].1.truncate(at);
        read(&flipped, (at as u64 / 16 + 1) * 7);
        assert_eq!(read(&cut, 29), sample);
    }
}

fn mutate(bytes: &mut Vec<u8>, random: &mut SplitMix64) {
    let at = below(random, bytes.len().min(220));
    let end = bytes.len().min(at + 1 + below(random, 8));
    match random.below(8) {
        0 => bytes.truncate(at),
        1 => bytes.insert(at, 0),
        2 => bytes[at..end].fill(0xFF),
        3 => bytes[at..end].fill(0),
        _ => bytes[at..end]
            .iter_mut()
            .take(1)
            .for_each(|byte| *byte ^= 1 << random.below(8)),
    }
}

#[test]
fn mutated_files_and_names_cause_no_panic_and_no_wrong_batch() {
    let sample = sample();
    for seed in 0..2000 {
        let mut files = sample.clone();
        let mut random = SplitMix64(seed);
        match random.below(4) {
            0 => mutate(&mut files[below(&mut random, 5)].1, &mut random),
            1 => {
                let [offset, position] =
                    [7, 500].map(|most| [random.below(most), u64::MAX][below(&mut random, 2)]);
                files[below(&mut random, 3)].0 = format!("{offset:020}-{position:020}.log");
            }
            _ => {
                let mut fields = state::unseal(&files[4].1).unwrap().to_vec();
                mutate(&mut fields, &mut random);
                files[4].1 = state::seal(fields);
            }
        }
        let disk = disk_with(&files);
        let Ok(mut log) = open(disk.path(), 200) else {
            continue;
        };
        for offset in 0..7 {
            for batch in log.read(offset, 1000).unwrap_or_default() {
                assert_eq!(batch, sized(batch.offset(), 100), "seed {seed}");
            }
        }
        drop(log.trim(Retention {
            keep_from_ms: 3,
            ..KEEP_ALL
        }));
        drop(log.truncate(3));
    }
}

#[test]
fn mutated_batch_with_a_right_checksum_is_refused_or_consistent() {
    let sample = batch(5, 6, &[vec![1; 3], vec![], vec![2; 9]]);
    let mut accepted = 0;
    for seed in 0..5000 {
        let mut bytes = sample.bytes().to_vec();
        mutate(&mut bytes, &mut SplitMix64(seed));
        if let Some((front, checked)) = bytes.split_at_mut_checked(8) {
            front[..4].copy_from_slice(&u32::try_from(8 + checked.len()).unwrap().to_le_bytes());
            front[4..].copy_from_slice(&crc32c::crc32c(checked).to_le_bytes());
        }
        if let Ok(batch) = Batch::decode(bytes.into()) {
            assert_eq!(
                batch.records().count() as u64,
                batch.end() - batch.offset(),
                "seed {seed}"
            );
            accepted += 1;
        }
    }
    assert!((1000..4500).contains(&accepted), "{accepted}");
}

#[test]
fn the_directory_of_another_replica_is_neither_opened_nor_deleted() {
    for is_of_earlier_release in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().join("7-3");
        let renamed = dir.path().join("7-4");
        fill(&mut *open(dir.path(), 200).unwrap(), 0..6, 100);
        if is_of_earlier_release {
            std::fs::remove_file(own.join("7-3.replica")).unwrap();
            open(dir.path(), 200).unwrap();
        }
        std::fs::rename(&own, &renamed).unwrap();
        let store = SegmentStore::open(dir.path()).unwrap();
        for refused in [store.open((REPLICA.0, 4)).map(drop), store.delete((REPLICA.0, 4))] {
            assert!(
                refused
                    .unwrap_err()
                    .to_string()
                    .contains("has the files of replica 7-3")
            );
        }
        std::fs::rename(&renamed, &own).unwrap();
        assert_eq!(store.open(REPLICA).unwrap().offsets(), 0..6);
    }
}
