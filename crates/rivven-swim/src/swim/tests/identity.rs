//! Tests of conflicts between data directories and between starts that use one node id.

use std::assert_matches;

use super::*;

#[test]
fn another_data_directory_under_a_known_id_is_ignored_and_reported_once() {
    let mut swim = machine(addr(ME));
    tell_updates(&mut swim, &[(2, incarnation(1, 0), Alive)]);
    events(&mut swim);
    let impostor = Identity {
        instance: InstanceId::from_bytes([99; 16]),
        ..identity(2, 50)
    };
    let own = MemberUpdate {
        instance: impostor.instance,
        ..update(2, incarnation(50, 0), Alive)
    };
    for _ in 0..3 {
        let bytes = payload(&[
            Item::Sync(Sync { seq: 1, after: None }),
            Item::Update(own.clone()),
        ]);
        swim.handle_datagram(Time::ZERO, addr(8), impostor, &bytes);
    }
    let conflict = MemberEvent::Conflict {
        node: 2,
        known: identity(2, 0).instance,
        other: impostor.instance,
        addr: addr(8),
    };
    assert_eq!(events(&mut swim), [Event::Member(conflict)]);
    assert_eq!(swim.member(2).unwrap().boot_epoch, BootEpoch(1));
    // The other instance gets an answer, from which it learns of the conflict.
    assert_eq!(
        sent(&mut swim, |item| matches!(item, Item::Page(_)))
            .iter()
            .filter(|s| s.2)
            .count(),
        3
    );
}

#[test]
fn a_number_whose_disk_was_given_up_is_free_for_another_one() {
    let mut swim = machine(addr(ME));
    tell_updates(&mut swim, &[(2, incarnation(50, 3), Suspect)]);
    let lost = identity(2, 0).instance;
    let newcomer = Identity {
        instance: InstanceId::from_bytes([99; 16]),
        ..identity(2, 1)
    };
    events(&mut swim);
    swim.command(Time::ZERO, Command::Forget(2, newcomer.instance));
    assert!(swim.member(2).is_some(), "another disk was meant");
    swim.command(Time::ZERO, Command::Forget(2, lost));
    assert_eq!(events(&mut swim), [Event::Member(MemberEvent::Forgotten(2))]);
    let own = MemberUpdate {
        instance: newcomer.instance,
        ..update(2, incarnation(1, 0), Alive)
    };
    swim.handle_datagram(Time::ZERO, addr(8), newcomer, &payload(&[Item::Update(own)]));
    let known = swim.member(2).unwrap();
    assert_eq!(
        (known.instance, known.boot_epoch, known.state),
        (newcomer.instance, BootEpoch(1), Alive)
    );
    // Timers of the old instance must not affect the new one.
    for timer in [Timer::Suspicion(2), Timer::Forget(2)] {
        assert!(!swim.timers.is_set(timer), "{timer:?}");
    }
}

#[test]
fn a_second_node_of_this_id_and_a_later_start_are_reported() {
    let mut swim = machine(addr(ME));
    let twin = Identity {
        instance: InstanceId::from_bytes([99; 16]),
        ..identity(ME, 1)
    };
    swim.handle_datagram(Time::ZERO, addr(8), twin, &payload(&[]));
    tell_updates(&mut swim, &[(ME, incarnation(4, 0), Alive)]);
    let events = events(&mut swim);
    assert_matches!(events[0], Event::Member(MemberEvent::Conflict { node: ME, .. }));
    assert_eq!(
        events[1..],
        [Event::Member(MemberEvent::Superseded { known: BootEpoch(4) })]
    );
    assert_eq!(swim.incarnation(), incarnation(1, 0));
}

#[test]
fn an_ignored_data_directory_is_neither_a_member_nor_a_source() {
    let mut swim = machine(addr(ME));
    let stranger = identity(50, 1);
    let itself = (50, incarnation(1, 0), Alive);
    tell_updates(&mut swim, &[itself]);
    swim.command(Time::ZERO, Command::Ignore(50, stranger.instance));
    tell_updates(&mut swim, &[itself]);
    let rumour = payload(&[Item::Update(update(51, incarnation(1, 0), Alive))]);
    swim.handle_datagram(Time::ZERO, addr(50), stranger, &rumour);
    assert_eq!((swim.member(50), swim.member(51)), (None, None));
}
