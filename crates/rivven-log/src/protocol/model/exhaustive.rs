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

/// First batches of two producers, which each leader may store in either order.
const RIVALS: &[Sequence] = &[batch(1, 0), batch(2, 0)];

/// Two batches of one producer.
const SUCCESSIVE: &[Sequence] = &[batch(1, 0), batch(1, 1)];

const SINGLE: &[Sequence] = &[batch(1, 0)];

const fn batch(producer: u64, number: u64) -> Sequence {
    Sequence { producer, number }
}

/// Bounds of one search.
struct Search {
    /// Batches of one record, which clients send and repeat at any time.
    batches: &'static [Sequence],
    /// Faults in their order. Each may happen anywhere and at any time.
    faults: Vec<Fault>,
    planted: &'static str,
    /// Time stands still. Timeouts are faults.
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
        // The checker has a thread of its own.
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

/// Explores all states, and returns the first broken rule. Prints the shortest way to it.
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

/// Planted defect, the smallest search that finds it, and the rule that it breaks.
type Case = (&'static str, &'static [Sequence], &'static [Fault], Rule);

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("early-acknowledgement", SINGLE, &[], Rule::CommittedRecordsStay),
    ("early-admission", SINGLE, &[Fault::EmptyDisk], Rule::CommittedRecordsStay),
    ("no-epoch-check", SINGLE, &[Fault::Election], Rule::CommittedRecordsStay),
    ("no-patch-check", SINGLE, &[Fault::Election], Rule::PatchesChangeNothing),
    ("restart-without-producers", SINGLE, &[Fault::Trim, Fault::EmptyDisk, Fault::Election], Rule::NoRecordTwice),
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
    // Two of these make millions of states.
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
