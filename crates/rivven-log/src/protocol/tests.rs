//! The known traps of log replication, each as one case.

mod expiry;
mod guards;
mod restore;

use std::{assert_matches, io, time::Duration};

use bytes::BytesMut;
use rivven_cluster::{LeaderEpoch, duties::Start, topics::PartitionEpoch};
use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

use super::{
    Accepted, Answer, Content, Leader, Piece, Proposal, Storage, View,
    model::{disk::Disk, start},
    producers::MAX_PRODUCERS,
};
use crate::{Batch, Sequence, StoredLog as _, batch::put_record};

const LAG_LIMIT: Duration = Duration::from_secs(1);
const ME: Start = start(1, 1);
const FOLLOWER: Start = start(2, 1);

fn proposal(producer: u64, number: u64) -> Proposal {
    let mut body = BytesMut::new();
    put_record(&mut body, b"record");
    Proposal {
        sequence: Sequence { producer, number },
        count: 1,
        body: body.freeze(),
        repeat_age_ms: None,
    }
}

fn accept(storage: &mut Storage, producer: u64, number: u64) -> Accepted {
    let (results, _) = storage.accept(&[proposal(producer, number)], 0).unwrap();
    storage.sync().unwrap();
    results[0]
}

/// Replica with one record of each of these epochs, all of producer 1.
fn replica(epochs: &[u64]) -> (Storage, Disk) {
    let disk = Disk::default();
    let mut storage = Storage::open(Box::new(disk.clone())).unwrap();
    for (number, epoch) in (0..).zip(epochs) {
        storage.enter(LeaderEpoch(*epoch));
        assert_eq!(accept(&mut storage, 1, number), Accepted::At(number));
    }
    (storage, disk)
}

fn epochs_of(disk: &Disk) -> Vec<u64> {
    disk.contents()
        .batches
        .iter()
        .map(|batch| batch.header().epoch.0)
        .collect()
}

/// Leader of epoch 9, and its follower.
struct Pair {
    core: Leader,
    ours: Storage,
    theirs: Storage,
    disk: Disk,
    now: Instant,
    serial: u64,
}

impl Pair {
    fn new(leader: &[u64], follower: &[u64]) -> Self {
        let (mut ours, _) = replica(leader);
        let (theirs, disk) = replica(follower);
        ours.enter(LeaderEpoch(9));
        let mut core = Leader::new(ME, LeaderEpoch(9), &ours, LAG_LIMIT);
        core.handle_view(View {
            version: PartitionEpoch(1),
            followers: vec![FOLLOWER],
        });
        let now = Instant::now();
        Self {
            core,
            ours,
            theirs,
            disk,
            now,
            serial: 0,
        }
    }

    fn append(&mut self) {
        let number = self.ours.summary().last.offset;
        assert_eq!(accept(&mut self.ours, 1, number), Accepted::At(number));
        self.core.handle_written(number + 1);
        self.core.handle_synced(number + 1);
    }

    /// Next piece, with one batch at most.
    fn piece(&mut self) -> Option<Piece> {
        self.serial += 1;
        let to = self.core.poll_due()?;
        let (order, has_batches) = self.core.order(to, self.serial)?;
        let Some(after) = order.after else {
            return Some(order.with(self.ours.beginning()));
        };
        let mut batches = self.ours.read(after.offset, 0).unwrap();
        batches.retain(|_| has_batches);
        Some(order.with(Content::Batches { after, batches }))
    }

    /// Sends one piece, and returns it.
    fn exchange(&mut self) -> Option<Piece> {
        let piece = self.piece()?;
        let answer = self.theirs.copy(piece.clone()).unwrap();
        self.core
            .handle_answer(self.now, (FOLLOWER, piece.serial), answer);
        Some(piece)
    }

    /// Sends all that is due, and returns the number of batches.
    fn replicate(&mut self) -> usize {
        let pieces: Vec<Piece> = std::iter::from_fn(|| self.exchange()).take(50).collect();
        assert!(pieces.len() < 50);
        pieces.iter().filter(|piece| piece.content.size() > 0).count()
    }

    fn advance(&mut self, time: Duration, in_sync: &[Start]) -> (u64, bool) {
        self.now += time;
        self.core.advance(self.now, in_sync, true);
        (self.core.watermark().offset, self.core.watermark().is_current)
    }
}

/// KIP-101, and kafka#4882, where one round was not enough.
#[test]
fn a_follower_truncates_where_the_epochs_diverge_and_gets_only_the_difference() {
    let check = |leader: &[u64], follower: &[u64], batches| {
        let mut pair = Pair::new(leader, follower);
        assert_eq!(pair.replicate(), batches, "{leader:?} {follower:?}");
        assert_eq!(epochs_of(&pair.disk), leader);
    };
    check(&[1, 1, 1], &[1, 1, 1], 0);
    check(&[1, 1, 1], &[1], 2);
    check(&[1, 1, 3], &[1, 1, 1, 1], 1);
    check(&[1, 3, 3, 5, 5], &[1, 2, 2, 4, 4, 4], 4);
    check(&[2, 2], &[1, 1, 1], 2);
    check(&[1, 1], &[], 2);
}

/// KAFKA-7415: a leader that has appended nothing has no batch of its epoch.
#[test]
fn a_leader_without_own_batches_commits_only_what_it_has() {
    let mut pair = Pair::new(&[1, 1], &[1, 1, 2, 2]);
    pair.replicate();
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (2, true));
    pair.append();
    pair.replicate();
    assert_eq!(epochs_of(&pair.disk), [1, 1, 9]);
}

/// kafka#11136 and kafka#13230.
#[test]
fn diverged_records_count_for_no_watermark() {
    let mut pair = Pair::new(&[1, 3, 3], &[1, 2, 2, 2]);
    pair.exchange();
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (0, false));
    assert_eq!(pair.advance(Duration::ZERO, &[ME]), (3, true));
    let mut piece = pair.piece().unwrap();
    piece.content = Content::Batches {
        after: pair.ours.epochs().position_at(1).unwrap(),
        batches: Vec::new(),
    };
    assert_eq!(
        (piece.watermark, pair.theirs.copy(piece).unwrap()),
        (3, Answer::Matched(1))
    );
    assert_eq!(pair.theirs.summary().watermark, 1);
}

/// kafka#5557 and kafka#5991: the watermark of a new leader may be behind that of the last one.
#[test]
fn neither_an_admission_nor_the_end_is_based_on_the_watermark_of_a_new_leader() {
    let mut pair = Pair::new(&[1, 1, 1], &[1]);
    pair.exchange();
    pair.exchange();
    assert_eq!(pair.disk.offsets(), 0..2);
    assert_eq!(pair.core.wanted_in_sync(true), None);
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (2, false));
    pair.replicate();
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (3, true));
}

#[test]
fn a_follower_that_is_always_one_piece_behind_is_admitted() {
    let mut pair = Pair::new(&[1], &[1]);
    for _ in 0..2 {
        let piece = pair.piece().unwrap();
        pair.append();
        pair.advance(Duration::ZERO, &[ME]);
        let answer = pair.theirs.copy(piece.clone()).unwrap();
        pair.core
            .handle_answer(pair.now, (FOLLOWER, piece.serial), answer);
    }
    assert_eq!(pair.core.wanted_in_sync(false), Some(vec![FOLLOWER]));
}

/// KIP-501.
#[test]
fn a_silent_follower_is_evicted_but_not_by_a_leader_that_was_suspended() {
    let mut pair = Pair::new(&[], &[]);
    pair.replicate();
    pair.append();
    for time in [Duration::ZERO, 60 * LAG_LIMIT, LAG_LIMIT / 4, LAG_LIMIT / 4] {
        pair.advance(time, &[ME, FOLLOWER]);
        assert_eq!(pair.core.wanted_in_sync(false), None);
    }
    pair.advance(LAG_LIMIT / 4, &[ME, FOLLOWER]);
    assert_eq!(pair.core.wanted_in_sync(false), Some(vec![]));
    assert_eq!(pair.advance(Duration::ZERO, &[ME]), (1, true));
    pair.replicate();
    assert_eq!(
        pair.core.wanted_in_sync(false),
        None,
        "it is kept out for a while"
    );
    assert_eq!(pair.core.wanted_in_sync(true), Some(vec![FOLLOWER]));
}

/// Too few replicas stop the watermark, so an evicted follower still has all that is committed.
#[test]
fn a_silent_or_full_follower_is_not_admitted_for_its_earlier_answers() {
    for is_silent in [true, false] {
        let mut pair = Pair::new(&[1], &[1]);
        pair.replicate();
        pair.advance(Duration::ZERO, &[ME, FOLLOWER]);
        pair.append();
        pair.disk.contents().is_full = true;
        for _ in 0..10 {
            pair.now += LAG_LIMIT;
            pair.core.advance(pair.now, &[ME], false);
            if !is_silent {
                pair.replicate();
            }
            assert_eq!(pair.core.wanted_in_sync(true), None);
        }
        assert_eq!(pair.core.full_follower().is_none(), is_silent);
        pair.disk.contents().is_full = false;
        pair.core.advance(pair.now + LAG_LIMIT, &[ME], false);
        pair.replicate();
        assert_eq!(pair.core.wanted_in_sync(true), Some(vec![FOLLOWER]));
    }
}

#[test]
fn only_an_idle_follower_is_probed_for_a_new_watermark_and_only_once() {
    let mut pair = Pair::new(&[1, 1], &[1, 1]);
    pair.replicate();
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (2, true));
    pair.append();
    pair.core.announce_watermark();
    assert!(
        pair.exchange().unwrap().content.size() > 0,
        "the batch carries the watermark"
    );
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (3, true));
    assert_eq!(pair.exchange(), None);

    pair.core.announce_watermark();
    pair.exchange().unwrap();
    assert_eq!(pair.theirs.summary().watermark, 3);
    pair.core.announce_watermark();
    assert_eq!(pair.exchange(), None);
}

#[test]
fn the_lag_counts_the_records_that_a_follower_has_not_confirmed() {
    let mut pair = Pair::new(&[1, 1, 1], &[1]);
    assert_eq!(pair.core.lag(), 3);
    pair.exchange();
    pair.exchange();
    assert_eq!(pair.core.lag(), 1);
    pair.replicate();
    assert_eq!(pair.core.lag(), 0);
}

/// Such a follower confirms nothing, because it refuses every batch.
#[test]
fn the_lag_of_a_follower_with_a_full_disk_leaves_out_the_records_that_it_has() {
    let mut pair = Pair::new(&[1, 1, 1], &[1]);
    pair.theirs.is_at_limit = true;
    pair.replicate();
    assert_eq!(pair.core.full_follower(), Some(FOLLOWER.node));
    assert_eq!(pair.core.lag(), 2);
    assert_eq!(pair.advance(Duration::ZERO, &[ME, FOLLOWER]), (0, false));
    pair.core.handle_trimmed(2);
    assert_eq!(pair.core.lag(), 1, "the lag never exceeds the log");
}

#[test]
fn a_follower_refuses_earlier_leaders_and_overtaken_pieces() {
    let mut pair = Pair::new(&[1, 1], &[]);
    pair.ours.committed(2);
    pair.ours.tidy(1, 0).unwrap();
    pair.core.handle_trimmed(1);
    pair.exchange();
    let restart = pair.exchange().unwrap();
    assert_matches!(restart.content, Content::Restart(_));
    pair.replicate();
    assert_eq!(pair.theirs.copy(restart).unwrap(), Answer::Refused);
    assert_eq!(pair.disk.offsets(), 1..2);
    assert_eq!(
        accept(&mut pair.theirs, 1, 0),
        Accepted::At(0),
        "it knows the producer"
    );

    pair.append();
    pair.theirs.enter(LeaderEpoch(10));
    pair.exchange();
    assert_eq!(pair.disk.offsets(), 1..2);
}

#[test]
fn a_full_disk_uses_up_neither_offsets_nor_numbers() {
    let (mut storage, disk) = replica(&[1]);
    disk.contents().is_full = true;
    let (results, batches) = storage
        .accept(&[0, 1, 1].map(|number| proposal(1, number)), 0)
        .unwrap();
    assert_eq!(results, [Accepted::At(0), Accepted::DiskFull, Accepted::DiskFull]);
    assert_eq!(batches, []);
    disk.contents().is_full = false;
    assert_eq!(
        accept(&mut storage, 1, 2),
        Accepted::OutOfSequence { expected: 1 }
    );
    assert_eq!(accept(&mut storage, 1, 1), Accepted::At(1));
}

#[test]
fn a_replica_stays_usable_after_a_failed_write_unless_its_log_has_unknown_batches() {
    let (mut storage, disk) = replica(&[1]);
    disk.contents().fails_after = Some(0);
    storage.accept(&[proposal(1, 1)], 0).unwrap_err();
    assert!(storage.forget_failed_write());
    assert_eq!(storage.last().offset, 1);
    disk.contents().fails_after = None;
    assert_eq!(accept(&mut storage, 1, 1), Accepted::At(1));
    assert_eq!(disk.offsets(), 0..2);

    let unknown = Batch::placeholder(LeaderEpoch(1), 2..3);
    disk.contents().batches.push(unknown);
    assert!(!storage.forget_failed_write());
}

#[test]
fn a_placeholder_has_the_epoch_of_the_first_lost_record_and_ends_with_that_epoch() {
    let (storage, _) = replica(&[1, 3, 3, 5]);
    for (lost, epoch, covered) in [(0..4, 1, 0..1), (1..4, 3, 1..3), (1..2, 3, 1..2), (3..9, 5, 3..4)] {
        let batch = storage.placeholder(lost).unwrap();
        assert!(batch.is_placeholder());
        assert_eq!(batch.epoch(), LeaderEpoch(epoch));
        assert_eq!(batch.offset()..batch.end(), covered);
    }
    assert_eq!(storage.placeholder(2..2), None);
    assert_eq!(storage.placeholder(4..5), None);
    assert!(!storage.read(0, 0).unwrap()[0].is_placeholder());
}

#[test]
fn the_producer_that_was_silent_longest_is_forgotten() {
    let (mut storage, _) = replica(&[1]);
    for producer in 2..=MAX_PRODUCERS as u64 {
        accept(&mut storage, producer, 0);
    }
    accept(&mut storage, 1, 1);
    accept(&mut storage, u64::MAX, 0);
    assert_eq!(
        accept(&mut storage, 2, 1),
        Accepted::OutOfSequence { expected: 0 }
    );
    assert_eq!(accept(&mut storage, 3, 0), Accepted::At(2));
    assert_eq!(accept(&mut storage, 1, 0), Accepted::At(0));
}

#[test]
fn a_producer_continues_at_its_first_truncated_batch_however_many_there_were() {
    let mut pair = Pair::new(&[1], &[1; 8]);
    assert_eq!(accept(&mut pair.ours, 2, 0), Accepted::At(1));
    pair.core.handle_written(2);
    pair.core.handle_synced(2);
    pair.replicate();
    pair.theirs.enter(LeaderEpoch(10));
    assert_eq!(accept(&mut pair.theirs, 1, 1), Accepted::At(2));
}

/// Checkpoint of format 1 for the records of the epochs 1, 1 and 3, two of them committed.
const CHECKPOINT: [u8; 22] = [1, 0, 3, 2, 1, 0, 3, 2, 1, 1, 3, 3, 0, 1, 0, 1, 1, 1, 2, 1, 2, 2];

#[test]
fn the_checkpoint_keeps_its_format() {
    let (mut storage, disk) = replica(&[1, 1, 3]);
    storage.committed(2);
    storage.tidy(u64::MAX, 0).unwrap();
    let times = [0, 1, 0];
    assert_eq!(disk.contents().checkpoint, [&CHECKPOINT[..], &times].concat());
    disk.contents().checkpoint[0] = 2;
    let error = Storage::open(Box::new(disk)).err().unwrap();
    assert_eq!(
        error.kind(),
        io::ErrorKind::Unsupported,
        "a later format is no damage, and is not deleted"
    );
}

#[test]
fn a_checkpoint_with_impossible_epochs_is_derived_from_the_records_again() {
    for (damage, at, byte) in [
        ("the start is after the end", 1, 4),
        ("an epoch repeats", 6, 1),
        ("two epochs begin at one offset", 7, 0),
        ("an epoch begins at the end", 7, 3),
    ] {
        let (intact, disk) = replica(&[1, 1, 3]);
        let mut checkpoint = CHECKPOINT.to_vec();
        checkpoint[at] = byte;
        disk.contents().checkpoint = checkpoint;
        let storage = Storage::open(Box::new(disk)).unwrap();
        assert_eq!(storage.epochs(), intact.epochs(), "{damage}");
        assert_eq!(storage.summary().watermark, 0, "{damage}");
    }
}

#[test]
fn no_checkpoint_and_no_piece_causes_a_panic() {
    let mut random = SplitMix64::new(1, 0);
    let mut mutate = |bytes: &mut Vec<u8>| {
        for _ in 0..=random.below(3) {
            let at = usize::try_from(random.below(bytes.len() as u64)).unwrap();
            bytes[at] = [0, 1, 2, 3, 4, 9, 127, 255][usize::try_from(random.below(8)).unwrap()];
        }
    };
    let mut pair = Pair::new(&[1, 1, 3], &[1, 2]);
    let mut pieces: Vec<Piece> = std::iter::from_fn(|| pair.exchange()).collect();
    pair.ours.committed(3);
    pair.ours.tidy(1, 0).unwrap();
    pieces.push(Piece {
        content: pair.ours.beginning(),
        ..pieces[0]
    });
    for piece in pieces.iter().cycle().take(3_000) {
        let disk = replica(&[1, 1, 3]).1;
        let mut bytes = postcard::to_vec(piece).unwrap();
        let mut checkpoint = CHECKPOINT.to_vec();
        mutate(&mut checkpoint);
        disk.contents().checkpoint = checkpoint;
        mutate(&mut bytes);
        if let (Ok(mut storage), Ok(piece)) = (
            Storage::open(Box::new(disk.clone())),
            postcard::from_bytes(&bytes),
        ) {
            storage.copy(piece).unwrap();
            assert_eq!(storage.summary().last.offset, disk.offsets().end);
        }
    }
}
