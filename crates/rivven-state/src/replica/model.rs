//! Model check of two protocols: copying the data of another replica, and upgrading to a new version. For each short
//! script of events, the check explores every order of the steps of three replicas.
//!
//! `docs/design/state-replicas.md` states the bounds, and what is not covered.

mod events;
mod log;
mod node;
mod program;
mod search;
mod steps;
mod world;

use rivven_cluster::NodeId;

use self::{
    events::Event::{self, *},
    search::{Outcome, search},
    world::{
        NODES,
        Rule::{self, *},
    },
};

/// Test case with three parts: the name of a defect to inject, the rule that this defect must break, and the script
/// that exposes it.
type Case = (&'static str, Rule, &'static [Event]);

/// Script of an upgrade in which all nodes convert their data at the same index.
const PLAIN_UPGRADE: &[Event] = &[Deploy(1), Deploy(2), Deploy(3), Rest, Compare, ProposeNew];

/// Script of an upgrade in which each node converts its data at a different index.
#[rustfmt::skip]
const SPLIT_UPGRADE: &[Event] = &[
    Deploy(1), Propose(1), Rest, Deploy(2), Propose(1), Rest, Deploy(3), Rest, Compare,
];

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("state-gap-unnoticed", EachCommandOnce, &[Propose(1), Snapshot(3), Propose(1)]),
    ("state-batch-from-its-start", EachCommandOnce, &[Propose(2), LoseData(3)]),
    ("state-snapshot-lacks-batches", EachCommandOnce, &[Propose(1), Snapshot(3), Repeat]),
    ("state-migration-at-deployment", MigrationAtOneEntry, SPLIT_UPGRADE),
    ("state-migration-repeats", MigrationAtOneEntry, PLAIN_UPGRADE),
    ("state-old-program-goes-on", MigrationAtOneEntry, &[Deploy(1), Deploy(2), Deploy(3), Rest, Compare, RollBackLate(3), Deploy(3)]),
    ("state-early-command", KnownVersion, &[Deploy(1), ProposeNew, Deploy(2), Deploy(3), Rest, Compare]),
    ("state-upgrade-without-silent-member", KnownVersion, &[Deploy(1), Deploy(2), Rest, Crash(3), Compare, Rest, Deploy(3), Rest, Compare]),
    ("state-upgrade-without-alignment", AlignedAtUpgrade, SPLIT_UPGRADE),
    ("state-any-hash-aligns", AlignedAtUpgrade, &[Deploy(1), Propose(1), Rest, Deploy(2), Deploy(3), Rest, Compare, LoseData(3)]),
    ("state-copy-is-witness", SoundDataStays, &[Propose(1), Drift(1), LoseData(2)]),
    ("state-copy-of-copy-is-witness", SoundDataStays, &[Propose(1), Drift(1), LoseData(2), LoseData(1)]),
    ("state-source-confirms-copy", SoundDataStays, &[Propose(1), Drift(1), LoseData(2), Rest, Compare]),
    ("state-confirmation-after-image", SoundDataStays, &[Propose(1), Rest, LoseData(2), Rest, Compare, Drift(2), LoseData(3)]),
    ("state-origin-precedes-image", SoundDataStays, &[Propose(1), Rest, LoseData(2), Rest, Compare, Propose(1), LoseData(3), Drift(2)]),
    ("state-voters-confirm-copy", SoundDataStays, &[Propose(1), Rest, Drift(1), LoseDisk(2), LoseData(3), Compare]),
    ("state-one-witness-outvotes", SoundDataStays, &[Propose(1), Rest, Drift(1), LoseDisk(2), LoseDisk(3), Compare]),
    ("state-late-hash", SoundDataStays, &[Compare, Propose(1), Rest, LoseData(3)]),
    ("state-any-side-is-majority", DriftIsRepaired, &[Propose(1), Drift(1)]),
];

/// Returns four fault events for each of `nodes`: the node crashes, loses its data, loses its disk, or gets a snapshot
/// instead of log entries.
fn faults(nodes: &[NodeId]) -> Vec<Event> {
    let of_node = |&id: &NodeId| [Crash(id), LoseData(id), LoseDisk(id), Snapshot(id)];
    nodes.iter().flat_map(of_node).collect()
}

/// The six orders of three events.
fn orders([one, two, three]: [Event; 3]) -> [[Event; 3]; 6] {
    [
        [one, two, three],
        [one, three, two],
        [two, one, three],
        [two, three, one],
        [three, one, two],
        [three, two, one],
    ]
}

/// Checks that all rules hold, and that all replicas can end up serving.
fn check(script: &[Event]) {
    let outcome = search(script, Rule::ALL, "");
    let needs_lag = script.iter().any(|event| matches!(event, Snapshot(_)));
    let has_passed = outcome == Outcome::Serves || (needs_lag && outcome == Outcome::NoOccasion);
    assert!(has_passed, "{outcome:?} with {script:?}");
}

#[test]
fn each_planted_defect_breaks_its_rule_which_holds_otherwise() {
    for &(defect, rule, script) in CASES {
        assert_eq!(search(script, &[rule], defect), Outcome::Broken(rule), "{defect}");
        assert_eq!(search(script, Rule::ALL, ""), Outcome::Serves, "{defect}");
    }
}

#[test]
fn a_second_conversion_that_lets_another_side_win_is_aligned_too() {
    check(&[SPLIT_UPGRADE, &[RollBack(2), Deploy(2)]].concat());
}

#[test]
fn a_source_that_does_not_tell_its_origin_is_not_copied() {
    check(&[
        Propose(1),
        Rest,
        Drift(1),
        LoseData(2),
        Rest,
        LoseData(1),
        LoseOrigin(1),
    ]);
}

#[test]
fn a_hash_from_before_a_refill_is_neither_counted_nor_confirms_the_copy() {
    check(&[
        Propose(1),
        Rest,
        Drift(1),
        LoseData(2),
        Rest,
        Compare,
        Propose(1),
        Snapshot(2),
    ]);
    check(&[Propose(1), Rest, Drift(1), Compare, Propose(1), Snapshot(2)]);
}

#[test]
fn commands_are_applied_once_despite_any_fault() {
    for fault in faults(&[1]) {
        check(&[Propose(2), fault, Repeat, Propose(1)]);
    }
}

#[test]
fn a_drift_is_repaired_or_reported_despite_any_fault() {
    for fault in faults(&[1, 2]) {
        for order in orders([Drift(1), fault, Compare]) {
            check(&[&[Propose(1)][..], &order].concat());
        }
    }
}

#[test]
fn different_conversions_are_aligned_despite_a_crash() {
    for id in NODES {
        check(&[SPLIT_UPGRADE, &[Crash(id), Rest, Compare]].concat());
    }
}

#[test]
#[ignore = "takes minutes"]
fn commands_are_applied_once_despite_any_two_faults() {
    for first in faults(&[1]) {
        for second in faults(&[1, 2]) {
            check(&[Propose(2), first, Compare, second, Repeat, Propose(1)]);
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_drift_is_repaired_or_reported_after_two_faults() {
    let faults = faults(&NODES);
    for &first in &faults {
        for &second in &faults {
            check(&[Propose(1), Drift(1), first, second, Compare]);
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn nodes_are_deployed_in_any_order_and_at_any_command() {
    for order in orders(NODES.map(Deploy)) {
        check(&[&[Propose(2)][..], &order, &[Rest, Compare, ProposeNew]].concat());
    }
}

#[test]
#[ignore = "takes minutes"]
fn equal_conversions_are_upgraded_despite_any_fault_or_a_rollback() {
    let single_faults = faults(&NODES).into_iter().map(|fault| vec![fault]);
    let rollbacks = NODES.map(|id| vec![RollBack(id), Deploy(id)]);
    for fault in single_faults.chain(rollbacks) {
        for place in 1..=PLAIN_UPGRADE.len() {
            let (before, after) = PLAIN_UPGRADE.split_at(place);
            check(&[before, &fault, after, &[Rest, Compare]].concat());
        }
    }
}
