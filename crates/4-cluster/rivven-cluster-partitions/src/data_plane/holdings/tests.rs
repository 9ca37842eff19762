//! Starts with the same, a shorter or another storage.

use rivven_partition::{LeaderEpoch, Start, TopicId};
use rivven_types::InstanceId;

use super::*;
use crate::data_plane::sealed;

const KEY: PartitionKey = (TopicId(7), 3);

const fn at(offset: u64) -> Position {
    match offset {
        0 => Position::EMPTY,
        _ => Position::new(LeaderEpoch(2), offset),
    }
}

/// Starts with the storage `store`, whose replica ends at `offset`. Returns the acknowledged offset if it lacks data.
fn start(holdings: &mut Holdings, store: u64, offset: u64, has_changed: bool) -> Option<u64> {
    let store = Some(Start {
        node: 1,
        instance: InstanceId::from_bytes([1; 16]),
        boot_epoch: BootEpoch(store),
    });
    let found = Found {
        boot_epoch: BootEpoch(2),
        store,
        positions: Some(&[(KEY, at(offset))]),
        incomplete: &[],
        has_changed,
    };
    holdings.start(found, [KEY].into_iter());
    holdings.lacking().next().map(|(_, position)| position.offset)
}

/// Holdings after storage 1 has reported these offsets.
fn after(acknowledged: u64, end: u64, is_final: bool) -> Holdings {
    let mut holdings = Holdings::default();
    assert_eq!(start(&mut holdings, 1, 0, false), None);
    holdings.note(
        [(KEY, Extent::new(at(acknowledged), at(end)))].into_iter(),
        is_final,
    );
    holdings
}

#[test]
fn a_replica_lacks_data_if_it_is_shorter_than_it_was_or_may_have_grown_in_another_storage() {
    for (holdings, store, offset, expected) in [
        (after(90, 100, true), 1, 100, None),
        (after(90, 100, true), 1, 95, Some(90)),
        (after(90, 100, true), 2, 0, Some(90)),
        (after(90, 100, true), 2, 100, None),
        (after(0, 0, true), 2, 0, None),
        (after(90, 100, false), 1, 90, None),
        (after(90, 100, false), 1, 89, Some(90)),
        (after(0, 0, false), 2, 0, Some(0)),
        (Holdings::default(), 2, 0, Some(0)),
    ] {
        let lack = start(&mut holdings.clone(), store, offset, true);
        assert_eq!(lack, expected, "{offset} in storage {store} after {holdings:?}");
    }
}

#[test]
fn a_replica_that_had_data_lacks_it_if_a_storage_without_id_and_extents_is_empty_after_a_crash() {
    let lacks_data = |holdings: &mut Holdings, offset| {
        let positions = [(KEY, at(offset))];
        let found = Found {
            boot_epoch: BootEpoch(2),
            store: None,
            positions: Some(&positions),
            incomplete: &[],
            has_changed: true,
        };
        holdings.start(found, [KEY].into_iter());
        holdings.note_filled(&positions, |_| true);
        holdings.lacking().next().is_some()
    };
    let mut holdings = Holdings::default();
    assert!(!lacks_data(&mut holdings, 0), "it never had data");
    assert!(!lacks_data(&mut holdings, 100));
    assert!(!lacks_data(&mut holdings, 90), "a leader has replaced its end");
    assert!(lacks_data(&mut holdings, 0));
    assert!(!lacks_data(&mut holdings, 90), "the storage is back");
    holdings.note(std::iter::empty(), true);
    assert!(!lacks_data(&mut holdings, 0), "it was empty at a clean stop");
}

#[test]
fn neither_a_lost_label_nor_a_lost_epoch_is_a_lack() {
    let expired = |offset| Position::new(LeaderEpoch(0), offset);
    for (position, lacks) in [
        (at(100), false),
        (expired(90), false),
        (at(89), true),
        (expired(89), true),
    ] {
        let mut holdings = after(90, 100, false);
        let found = Found {
            boot_epoch: BootEpoch(2),
            store: None,
            positions: Some(&[(KEY, position)]),
            incomplete: &[],
            has_changed: true,
        };
        assert_eq!(holdings.start(found, [KEY].into_iter()), lacks, "{position:?}");
    }
}

#[test]
fn a_lack_outlasts_restarts_and_ends_when_the_storage_returns() {
    let mut holdings = after(90, 100, false);
    for has_changed in [true, false, true] {
        assert_eq!(start(&mut holdings, 2, 0, has_changed), Some(90));
        holdings.settle(|_| Some(Some(BootEpoch(1))));
        holdings.note([(KEY, Extent::EMPTY)].into_iter(), true);
    }
    assert_eq!(start(&mut holdings, 1, 100, true), None);
    assert_eq!(start(&mut holdings, 1, 50, true), Some(90));
}

#[test]
fn a_lack_ends_when_the_replica_is_in_sync_again_or_has_moved_away() {
    for in_sync in [Some(Some(BootEpoch(2))), None] {
        let mut holdings = after(50, 50, true);
        assert_eq!(start(&mut holdings, 1, 20, true), Some(50));
        holdings.settle(|_| in_sync);
        assert_eq!(start(&mut holdings, 1, 20, true), None);
    }
}

#[test]
fn the_file_keeps_its_format() {
    let mut holdings = after(5, 6, true);
    holdings.store = None;
    let bytes = sealed::encode(&holdings).unwrap();
    assert_eq!(bytes[..bytes.len() - 8], [0, 0, 1, 1, 7, 3, 2, 5, 2, 6, 0]);
    assert_eq!(sealed::decode(&bytes), Some(holdings));
}

#[test]
fn an_empty_replica_waits_with_the_others_of_a_missing_storage() {
    let mut holdings = after(90, 100, true);
    let own = holdings.store;
    let other = own.map(|start| Start { node: 2, ..start });
    for (store, positions, lacking) in [(other, &[][..], 2), (own, &[(KEY, at(100))], 0)] {
        let found = Found {
            boot_epoch: BootEpoch(2),
            store,
            positions: Some(positions),
            incomplete: &[],
            has_changed: true,
        };
        holdings.start(found, [KEY, (TopicId(8), 0)].into_iter());
        assert_eq!(holdings.lacking().count(), lacking);
    }
}

#[test]
fn a_repaired_replica_keeps_lacking_data_unless_a_clean_stop_has_recorded_its_end() {
    for (is_final, expected) in [(true, None), (false, Some(90))] {
        let mut holdings = after(90, 100, is_final);
        let found = Found {
            boot_epoch: BootEpoch(2),
            store: holdings.store,
            positions: Some(&[(KEY, at(100))]),
            incomplete: &[KEY],
            has_changed: true,
        };
        holdings.start(found, [KEY].into_iter());
        assert_eq!(start(&mut holdings, 1, 100, true), expected);
    }
}

#[test]
fn without_positions_a_replica_lacks_data_until_its_storage_is_back() {
    let mut holdings = Holdings::default();
    let lacks = [1, 1, 2, 2, 1].map(|store| {
        let found = Found {
            boot_epoch: BootEpoch(2),
            store: Some(Start {
                node: 1,
                instance: InstanceId::from_bytes([1; 16]),
                boot_epoch: BootEpoch(store),
            }),
            positions: None,
            incomplete: &[],
            has_changed: false,
        };
        holdings.start(found, [KEY].into_iter());
        holdings.lacking().count()
    });
    assert_eq!(lacks, [0, 0, 1, 1, 0]);
}
