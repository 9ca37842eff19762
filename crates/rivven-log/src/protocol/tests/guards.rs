//! Checks by which a single replica keeps its records from being replaced, committed or removed wrongly.

use std::assert_matches;

use rivven_cluster::{LeaderEpoch, Position};

use super::{epochs_of, replica};
use crate::{
    StoredLog as _,
    protocol::{Answer, Content, Piece},
};

/// First piece of a leader of epoch 9, with its records from `offset` on. The leader has one committed record of each
/// of these epochs.
fn piece(epochs: &[u64], offset: u64) -> Piece {
    let (leader, _) = replica(epochs);
    Piece {
        epoch: LeaderEpoch(9),
        serial: 1,
        watermark: leader.last().offset,
        content: Content::Batches {
            after: leader.epochs().position_at(offset).unwrap(),
            batches: leader.read(offset, 1_000).unwrap(),
        },
    }
}

#[test]
fn a_full_follower_learns_the_watermark_of_the_records_that_it_has() {
    let (mut follower, disk) = replica(&[1, 1]);
    disk.contents().is_full = true;
    assert_eq!(follower.copy(piece(&[1, 1, 3], 2)).unwrap(), Answer::Full);
    assert_eq!(follower.summary().watermark, 2);
}

#[test]
fn a_follower_commits_nothing_for_a_piece_that_does_not_match() {
    let (mut follower, _) = replica(&[1, 2]);
    let answer = follower.copy(piece(&[1, 3, 3], 2)).unwrap();
    assert_matches!(answer, Answer::Mismatch(_));
    assert_eq!(follower.summary().watermark, 0);
}

#[test]
fn a_follower_knows_beforehand_which_records_a_piece_replaces() {
    let (follower, _) = replica(&[1, 2, 2]);
    assert_eq!(follower.overruled_by(&piece(&[1, 3], 1)), Some(1..3));
    // This piece only extends the log.
    assert_eq!(follower.overruled_by(&piece(&[1, 2, 2, 3], 1)), None);
}

#[test]
fn a_leader_that_has_heard_of_a_later_one_adopts_no_records() {
    let (other, _) = replica(&[1, 1]);
    let offered = other.read(1, 0).unwrap();
    let (mut leader, disk) = replica(&[1]);
    let end = leader.last();
    assert!(leader.enter(LeaderEpoch(3)));

    assert!(!leader.enter(LeaderEpoch(2)));
    assert_eq!(leader.adopt(LeaderEpoch(2), end, &offered).unwrap(), None);
    assert_eq!(epochs_of(&disk), [1]);

    let adopted = leader.adopt(LeaderEpoch(3), end, &offered).unwrap();
    assert_eq!(adopted, Some(other.last()));
}

#[test]
fn a_deletion_keeps_the_committed_records_from_its_offset_on() {
    let (mut storage, disk) = replica(&[1, 1, 1, 1]);
    storage.committed(4);
    storage.deleted = Position::new(LeaderEpoch(1), 2);
    storage.tidy(u64::MAX, 0).unwrap();
    assert_eq!(disk.offsets(), 2..4);
}
