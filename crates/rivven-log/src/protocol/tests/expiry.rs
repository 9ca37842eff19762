//! Producers that are forgotten.

use super::*;
use crate::{
    batch::handle_id,
    protocol::{Expiry, producers::TimeBounds},
};

const DAY: u64 = 86_400_000;
const HANDLE: u64 = handle_id(1 << 8);
const UNKNOWN: Accepted = Accepted::OutOfSequence { expected: 0 };

fn accept_at(storage: &mut Storage, proposal: Proposal, time_ms: u64) -> Accepted {
    let (results, _) = storage.accept(&[proposal], time_ms).unwrap();
    storage.sync().unwrap();
    results[0]
}

/// First batch, ten seconds after an attempt without an answer.
fn repeat(producer: u64) -> Proposal {
    Proposal {
        repeat_age_ms: Some(10_000),
        ..proposal(producer, 0)
    }
}

const fn expiry_on(day: u64) -> Expiry {
    Expiry {
        now_ms: day * DAY,
        keep_from_ms: (day - 2) * DAY,
    }
}

/// Opens a replica, lets its producers expire on `day`, and opens it again.
fn on_day(disk: &Disk, day: u64) -> Storage {
    let open = || Storage::open(Box::new(disk.clone())).unwrap();
    open().expire_producers(expiry_on(day)).unwrap();
    open()
}

#[test]
fn a_handle_expires_by_time_and_another_producer_only_after_its_records() {
    let (mut storage, disk) = replica(&[1]);
    accept_at(&mut storage, proposal(HANDLE, 0), DAY);
    assert_eq!(accept(&mut on_day(&disk, 3), HANDLE, 0), Accepted::At(1));
    let mut storage = on_day(&disk, 4);
    assert_eq!(accept(&mut storage, HANDLE, 1), UNKNOWN);
    assert_eq!(accept(&mut storage, 1, 0), Accepted::At(0));
    storage.committed(2);
    storage.tidy(1, 0).unwrap();
    let mut storage = on_day(&disk, 4);
    assert_eq!(accept(&mut storage, 1, 1), UNKNOWN);
    assert_eq!(storage.summary().producer_times_ms, None);
}

#[test]
fn a_first_batch_is_not_stored_again_after_the_clocks_have_leapt() {
    let (mut storage, disk) = replica(&[1]);
    assert_eq!(accept_at(&mut storage, repeat(HANDLE), DAY), Accepted::At(1));
    let mut storage = on_day(&disk, 40);
    assert_eq!(
        accept_at(&mut storage, repeat(HANDLE), 40 * DAY),
        Accepted::Forgotten
    );
    assert_eq!(accept_at(&mut storage, proposal(2, 0), 40 * DAY), Accepted::At(2));
    assert_eq!(accept_at(&mut storage, repeat(2), 40 * DAY), Accepted::At(2));
    assert_eq!(
        accept_at(&mut storage, repeat(3), 40 * DAY + 20_000),
        Accepted::At(3)
    );
}

#[test]
fn a_first_batch_is_not_stored_again_after_a_flood_of_producers() {
    let (mut storage, _) = replica(&[1]);
    let last = MAX_PRODUCERS as u64 + 2;
    for producer in 2..=last {
        assert_eq!(
            accept_at(&mut storage, repeat(producer), DAY),
            Accepted::At(producer - 1)
        );
    }
    assert_eq!(accept_at(&mut storage, repeat(2), DAY), Accepted::Forgotten);
}

#[test]
fn a_producer_from_the_future_or_without_a_time_gets_the_whole_expiry_once() {
    let (mut storage, from_the_future) = replica(&[]);
    accept_at(&mut storage, proposal(HANDLE, 0), 9_000 * DAY);
    let (mut storage, of_earlier_release) = replica(&[]);
    accept(&mut storage, HANDLE, 0);
    storage.tidy(u64::MAX, 0).unwrap();
    let without_times = of_earlier_release.contents().checkpoint.len() - 3;
    of_earlier_release.contents().checkpoint.truncate(without_times);
    for disk in [from_the_future, of_earlier_release] {
        for day in [40, 42] {
            assert_eq!(accept(&mut on_day(&disk, day), HANDLE, 0), Accepted::At(0));
        }
        assert_eq!(accept(&mut on_day(&disk, 43), HANDLE, 1), UNKNOWN);
    }
}

#[test]
fn a_reopened_replica_reports_the_oldest_and_newest_time_of_its_remaining_producers() {
    let (mut storage, disk) = replica(&[]);
    storage.enter(LeaderEpoch(1));
    for (producer, day) in [(1, 3), (HANDLE, 1), (2, 2)] {
        accept_at(&mut storage, proposal(producer, 0), day * DAY);
    }
    for (day, oldest) in [(3, DAY), (4, 2 * DAY)] {
        let newest = 3 * DAY;
        assert_eq!(
            on_day(&disk, day).summary().producer_times_ms,
            Some(TimeBounds { oldest, newest })
        );
    }
}

#[test]
fn a_review_that_expires_no_producer_writes_only_if_the_clocks_went_back() {
    let (mut storage, disk) = replica(&[1]);
    accept_at(&mut storage, proposal(HANDLE, 0), DAY);
    let mut storage = on_day(&disk, 40);
    disk.contents().fails_after = Some(0);
    for day in [40, 41] {
        storage.expire_producers(expiry_on(day)).unwrap();
    }
    disk.contents().fails_after = None;
    assert_eq!(
        accept_at(&mut on_day(&disk, 10), repeat(3), 11 * DAY),
        Accepted::At(2)
    );
}
