//! Tests of the journal as a ring of frames.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use rivven_disk::SimulatedFiles;
use rivven_types::internal::SplitMix64;

use super::*;
use crate::log::{activity::LogActivity, queue::Change};

fn create(path: &Path) -> JournalFile {
    JournalFile::create(path, LogActivity::default()).unwrap()
}

fn batch(number: u64, len: u64) -> BatchBytes {
    let content = number.to_le_bytes().into_iter().cycle();
    let mut batch = BatchBytes::new();
    batch.push(&Change::Vote(
        content.take(usize::try_from(len).unwrap()).collect(),
    ));
    batch
}

/// Reads all frames from a position on, as a start after a crash does.
fn read_from(file: &JournalFile, mut at: Position) -> (Vec<Vec<u8>>, Position) {
    let mut found = Vec::new();
    let mut changes = Vec::new();
    while let Some(next) = file.read(at, &mut changes).unwrap() {
        found.push(changes.clone());
        at = next;
    }
    (found, at)
}

#[test]
fn every_frame_that_is_not_in_redb_is_found_after_a_power_cut() {
    let mut full = 0;
    let mut wrapped = 0;
    for seed in 0..20 {
        let disk = SimulatedFiles::mount(seed);
        let mut random = SplitMix64(seed);
        let path = disk.path().join("log.journal");
        let mut journal = Journal::new(create(&path), 64 << 10);
        let mut expected = VecDeque::new();
        // Position that redb would have recorded.
        let mut recorded = Position::FIRST;
        let largest = 1 + random.below(12_000);
        for number in 0..200_u8 {
            let mut batch = batch(number.into(), random.below(largest));
            if !journal.write(&mut batch, None).unwrap() {
                full += 1;
                let frames = journal.frames(Share::All);
                recorded = frames.to.position;
                journal.free(frames).unwrap();
                expected.clear();
                assert!(
                    journal.write(&mut batch, None).unwrap(),
                    "an empty journal has space"
                );
            }
            expected.push_back(batch.changes().to_vec());
            if random.below(20) == 0 {
                // Frames are written while earlier ones are being moved.
                let share = [Share::Nothing, Share::OldestPart, Share::All][usize::from(number % 3)];
                let frames = journal.frames(share);
                let moved = usize::try_from(frames.to.position.sequence - frames.from.sequence).unwrap();
                let mut later = self::batch(number.into(), random.below(1200));
                if journal.write(&mut later, None).unwrap() {
                    expected.push_back(later.changes().to_vec());
                }
                recorded = frames.to.position;
                journal.free(frames).unwrap();
                expected.drain(..moved);
            }
            wrapped += u64::from(journal.next.position.block < journal.oldest.block);
        }
        disk.cut_power();
        let file = JournalFile::open(&path).unwrap().unwrap();
        let (found, end) = read_from(&file, recorded);
        assert!(
            expected == found,
            "seed {seed}: {} frames of {}",
            found.len(),
            expected.len()
        );
        assert!(!file.has_later(end.sequence).unwrap());
    }
    assert!(full > 20 && wrapped > 100, "{full} {wrapped}");
}

/// Writes frames of one block until the journal refuses one. Returns their number.
fn fill(journal: &mut Journal) -> usize {
    (0..1_000)
        .take_while(|number| journal.write(&mut batch(*number, 400), None).unwrap())
        .count()
}

#[test]
fn a_checkpoint_begins_when_a_small_journal_is_half_full_and_moves_a_quarter() {
    let disk = SimulatedFiles::mount(1);
    let mut journal = Journal::new(create(&disk.path().join("log.journal")), 128 * BLOCK);
    for number in 0..64 {
        assert!(!journal.should_move(), "after {number} frames");
        assert!(journal.write(&mut batch(number, 400), None).unwrap());
    }
    assert!(journal.should_move());
    for end in [32, 64] {
        let part = journal.frames(Share::OldestPart);
        assert_eq!(part.to.position.sequence, end);
        journal.free(part).unwrap();
        assert!(!journal.should_move());
    }
    assert!(journal.is_empty());
}

#[test]
fn a_journal_that_is_full_to_the_last_block_overwrites_no_frame() {
    let disk = SimulatedFiles::mount(1);
    let mut journal = Journal::new(create(&disk.path().join("log.journal")), 128 * BLOCK);
    // The first block identifies the file.
    assert_eq!(fill(&mut journal), 127);
    let moved = journal.frames(Share::OldestPart);
    journal.free(moved).unwrap();
    // The newest frame then ends where the oldest begins.
    assert_eq!(fill(&mut journal), 32);
    assert_eq!(read_from(&journal.file, moved.to.position).0.len(), 127);
}

#[test]
fn a_defect_of_the_caller_stops_the_journal_before_it_loses_a_frame() {
    let disk = SimulatedFiles::mount(1);
    let mut journal = Journal::new(create(&disk.path().join("log.journal")), 128 * BLOCK);
    assert_eq!(fill(&mut journal), 127);
    let moved = journal.frames(Share::OldestPart);
    journal.free(moved).unwrap();
    type Defect<'a> = &'a dyn Fn(&mut Journal) -> io::Result<()>;
    let defects: [Defect<'_>; 4] = [
        &|journal| journal.free(moved),
        &|journal| journal.skip(&mut batch(0, 400), None).map(drop),
        &|journal| journal.check_place(32..34),
        &|journal| journal.check_place(0..1),
    ];
    for defect in defects {
        // Only a build with debug assertions panics.
        let result = catch_unwind(AssertUnwindSafe(|| defect(&mut journal)));
        assert!(!matches!(result, Ok(Ok(()))));
        assert_eq!(journal.oldest, moved.to.position);
    }
    journal.check_place(1..33).unwrap();
}

#[test]
fn an_interrupted_frame_is_no_damage_but_a_damaged_one_before_another_is() {
    let disk = SimulatedFiles::mount(1);
    let path = disk.path().join("log.journal");
    let mut journal = Journal::new(create(&path), 8 << 20);
    for number in 0..3 {
        assert!(journal.write(&mut batch(number, 1200), None).unwrap());
    }
    let damage = |block: u64| {
        let file = rivven_disk::File::change(&path).unwrap();
        file.write_all_at(b"damaged", block * BLOCK + 100).unwrap();
        let file = JournalFile::open(&path).unwrap().unwrap();
        let (found, end) = read_from(&file, Position::FIRST);
        (found.len(), file.has_later(end.sequence).unwrap())
    };
    // Each frame has three blocks.
    assert_eq!(damage(1 + 3 + 3 + 2), (2, false));
    assert_eq!(damage(1 + 1), (0, true));
    assert_eq!(JournalFile::open(&path).unwrap().unwrap().id(), journal.file.id());
}

/// A value of a user can contain the bytes of a frame, also at the start of a block, but not those of this journal.
#[test]
fn a_frame_of_another_journal_is_no_frame() {
    let disk = SimulatedFiles::mount(1);
    let create = |name: &str| create(&disk.path().join(name));
    let mut other = Journal::new(create("other.journal"), 8 << 20);
    for number in 0..4 {
        assert!(other.write(&mut batch(number, 400), None).unwrap());
    }
    let bytes = rivven_disk::read(&disk.path().join("other.journal"), u64::MAX).unwrap();
    let frames = &bytes[usize::try_from(BLOCK).unwrap()..];
    let journal = create("log.journal");
    let file = rivven_disk::File::change(&disk.path().join("log.journal")).unwrap();
    file.write_all_at(frames, BLOCK).unwrap();
    assert!(read_from(&journal, Position::FIRST).0.is_empty());
    assert!(!journal.has_later(0).unwrap());
    // In their own journal, the same bytes are frames.
    assert_eq!(read_from(&other.file, Position::FIRST).0.len(), 4);
    assert!(other.file.has_later(0).unwrap());
}
