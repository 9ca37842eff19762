//! A leader stores the batches of a backup.

use rivven_cluster::{LeaderEpoch, Position};

use super::{accept, epochs_of, replica};
use crate::{
    Batch, StoredLog as _,
    protocol::{Restored, SavedBatches, Storage},
};

/// Batches from `start` on, of a log with one record of each of these epochs.
fn saved(epochs: &[u64], start: u64, keeps_epochs: bool) -> SavedBatches {
    SavedBatches {
        start,
        keeps_epochs,
        batches: replica(epochs).0.read(start, usize::MAX).unwrap(),
    }
}

fn count_new(storage: &mut Storage, saved: &SavedBatches) -> Option<usize> {
    match storage.restore(saved).unwrap() {
        Restored::Stored(new) => Some(new.len()),
        Restored::Conflict | Restored::DiskFull => None,
    }
}

#[test]
fn batches_keep_their_offsets_and_are_stored_once_under_any_leader() {
    let (mut storage, disk) = replica(&[]);
    storage.enter(LeaderEpoch(1));
    assert_eq!(count_new(&mut storage, &saved(&[4, 4, 5], 2, false)), Some(1));
    let mut storage = Storage::open(Box::new(disk.clone())).unwrap();
    storage.enter(LeaderEpoch(2));
    let all = saved(&[4, 4, 5, 6], 2, false);
    assert_eq!(count_new(&mut storage, &all), Some(1));
    assert_eq!(count_new(&mut storage, &all), Some(0));
    assert_eq!(disk.offsets(), 2..4);
    assert_eq!(epochs_of(&disk), [1, 2]);
}

#[test]
fn only_epochs_that_are_over_are_kept() {
    let (mut storage, disk) = replica(&[]);
    storage.enter(LeaderEpoch(5));
    assert_eq!(count_new(&mut storage, &saved(&[4, 5], 0, true)), None);
    storage.enter(LeaderEpoch(6));
    assert_eq!(count_new(&mut storage, &saved(&[4, 5], 0, true)), Some(2));
    assert_eq!(epochs_of(&disk), [4, 5]);
}

#[test]
fn no_record_is_replaced_and_no_gap_is_left() {
    let (mut storage, _) = replica(&[]);
    storage.enter(LeaderEpoch(1));
    accept(&mut storage, 7, 0);
    let later = saved(&[1, 1, 1], 2, false);
    let after_gap = SavedBatches {
        start: 0,
        ..later.clone()
    };
    for saved in [saved(&[1, 1], 0, false), later, after_gap] {
        assert_eq!(storage.restore(&saved).unwrap(), Restored::Conflict);
    }
    assert_eq!(storage.last(), Position::new(LeaderEpoch(1), 1));
}

#[test]
fn a_different_later_record_is_a_conflict_until_it_has_expired() {
    let (mut storage, _) = replica(&[1]);
    accept(&mut storage, 7, 0);
    let other = saved(&[1, 1], 0, false);
    assert_eq!(storage.restore(&other).unwrap(), Restored::Conflict);
    storage.committed(2);
    storage.tidy(0, 0).unwrap();
    assert_eq!(count_new(&mut storage, &other), Some(0));
}

#[test]
fn a_store_at_its_limit_takes_nothing() {
    let (mut storage, _) = replica(&[]);
    storage.enter(LeaderEpoch(1));
    storage.is_at_limit = true;
    assert_eq!(
        storage.restore(&saved(&[1], 0, false)).unwrap(),
        Restored::DiskFull
    );
    assert_eq!(storage.last(), Position::EMPTY);
}

#[test]
fn a_batch_is_cut_at_any_offset() {
    let from = |offset| Batch::placeholder(LeaderEpoch(1), offset..8);
    assert_eq!(from(5).starting_at(4), Some(from(5)));
    assert_eq!(from(5).starting_at(7), Some(from(7)));
    assert_eq!(from(5).starting_at(8), None);
}
