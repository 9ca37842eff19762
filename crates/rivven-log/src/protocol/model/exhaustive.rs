//! Exhaustive check of one partition with three replicas: every order of events, for a few records and faults.
//!
//! `docs/design/replication.md` states the bounds, and what is not covered.

mod partition;
mod replica;

use stateright::{Checker as _, HasDiscoveries, Model, Property};
use tokio::time::Instant;

use self::partition::{Action, Fault, Partition, Rule};
use super::PLANTED;
use crate::Sequence;

/// The first batch of each of two producers. Each leader may store the two batches in either order.
const RIVALS: &[Sequence] = &[batch(1, 0), batch(2, 0)];

/// Two batches of one producer.
const SUCCESSIVE: &[Sequence] = &[batch(1, 0), batch(1, 1)];

const SINGLE: &[Sequence] = &[batch(1, 0)];

const fn batch(producer: u64, number: u64) -> Sequence {
    Sequence { producer, number }
}

/// Bounds of one search.
struct Search {
    /// Batches that clients may send and retry at any time. Each batch has one record.
    batches: &'static [Sequence],
    /// Faults to inject, in this order. Each fault may hit any replica or message, at any time.
    faults: Vec<Fault>,
    planted: &'static str,
    /// Constant time of the search. The clock never advances, so timeouts are injected as faults.
    now: Instant,
}

impl Model for Search {
    type State = Partition;
    type Action = Action;

    fn init_states(&self) -> Vec<Partition> {
        vec![Partition::at_rest(self.now)]
    }

    fn actions(&self, partition: &Partition, actions: &mut Vec<Action>) {
        if partition.broken.is_some() {
            return;
        }
        partition.ordinary_actions(self.batches, actions);
        if let Some(fault) = self.faults.get(partition.faults) {
            actions.extend((0..partition.choices_of(*fault)).map(|choice| Action::Fault(*fault, choice)));
        }
    }

    fn next_state(&self, partition: &Partition, action: Action) -> Option<Partition> {
        // `PLANTED` is thread-local, and the checker runs on a thread of its own, so set it here.
        PLANTED.set(self.planted);
        partition.after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, partition: &Partition| partition.broken.is_none()),
            Property::sometimes(COMPLETES, |search: &Self, partition: &Partition| {
                partition.faults == search.faults.len() && partition.has_replicated(search.batches.len())
            }),
        ]
    }
}

const SAFE: &str = "no rule is broken";
const COMPLETES: &str = "all batches reach all replicas despite the faults";

/// Explores all states, and returns the first rule that is broken. Prints the shortest sequence of actions that breaks
/// the rule.
fn search(batches: &'static [Sequence], faults: &[Fault], planted: &'static str) -> Option<Rule> {
    let now = Instant::now();
    let search = Search {
        batches,
        faults: faults.to_vec(),
        planted,
        now,
    };
    let checker = search
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let states = checker.unique_state_count();
    println!(
        "{states} states in {:.0?}: {} batches, {faults:?} {planted}",
        now.elapsed(),
        batches.len()
    );
    let Some(path) = checker.discovery(SAFE) else {
        checker.assert_any_discovery(COMPLETES);
        return None;
    };
    let broken = path.last_state().broken;
    println!("{broken:?} after {:?}", path.into_actions());
    broken
}

/// Test case in which the search must find a deliberately planted defect. The fields are:
///
/// - the name of the defect;
/// - the batches of the smallest search that finds the defect;
/// - the faults of that search;
/// - the rule that the defect breaks.
type Case = (&'static str, &'static [Sequence], &'static [Fault], Rule);

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("early-acknowledgement", SINGLE, &[], Rule::CommittedRecordsStay),
    ("early-admission", SINGLE, &[Fault::EmptyDisk], Rule::CommittedRecordsStay),
    ("no-epoch-check", SINGLE, &[Fault::Election], Rule::CommittedRecordsStay),
    ("no-patch-check", SINGLE, &[Fault::Election], Rule::PatchesChangeNothing),
    ("restart-without-producers", SINGLE, &[Fault::Trim, Fault::EmptyDisk, Fault::Election], Rule::NoRecordTwice),
    ("repeat-at-end", SINGLE, &[], Rule::OffsetsAreTrue),
    ("no-reader-check", SINGLE, &[Fault::Lag, Fault::UncleanElection], Rule::ReadersLearnOfLosses),
];

#[test]
fn each_planted_defect_breaks_its_rule_which_holds_otherwise() {
    for &(defect, batches, faults, rule) in CASES {
        assert_eq!(search(batches, faults, defect), Some(rule), "{defect}");
        assert_eq!(search(batches, faults, ""), None);
    }
}

#[test]
fn one_batch_survives_any_fault() {
    for fault in Fault::ALL {
        assert_eq!(search(SINGLE, &[*fault], ""), None);
    }
}

#[test]
#[ignore = "takes minutes"]
fn one_batch_survives_two_faults() {
    // Skip the searches in which both faults are power cuts or unclean elections. They have millions of states.
    let is_large = |fault: &Fault| matches!(fault, Fault::PowerCut | Fault::UncleanElection);
    for first in Fault::ALL {
        for second in Fault::ALL
            .iter()
            .filter(|second| !(is_large(first) && is_large(second)))
        {
            assert_eq!(search(SINGLE, &[*first, *second], ""), None);
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn two_batches_survive_any_fault() {
    for fault in Fault::ALL {
        assert_eq!(search(SUCCESSIVE, &[*fault], ""), None);
        assert_eq!(search(RIVALS, &[*fault], ""), None);
    }
}
