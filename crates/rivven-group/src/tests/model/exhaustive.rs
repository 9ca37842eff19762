//! Exhaustive check of one group with two partitions: every order of events, for a few workers and faults.
//!
//! `docs/design/groups.md` states the bounds, and what is not covered.

mod faults;
mod hashed;
mod process;
mod rules;
mod run;
mod store;
mod world;

use std::{assert_matches, time::Duration};

use stateright::{Checker as _, HasDiscoveries, Model, Property};
use tokio::time::Instant;

use self::{
    faults::Fault,
    rules::Rule,
    world::{Action, World},
};
use crate::planted::PLANTED;

const PARTITIONS: u32 = 2;
const SESSION: Duration = Duration::from_millis(1_000);
const REVOKE_TIMEOUT: Duration = Duration::from_millis(500);

/// Length of a tick on the clock of the coordinator, which is a tenth fast.
const COORDINATOR_TICK: Duration = Duration::from_millis(500);

/// Length of the same tick on the clock of a worker, which is a tenth slow: 9/11 of [`COORDINATOR_TICK`].
const WORKER_TICK: Duration = Duration::from_millis(409);

/// Transitions at which a search fails, because a defect may make the number of states infinite.
const MAX_TRANSITIONS: usize = 2_000_000;

/// Workers of a search.
#[derive(Clone, Copy, Debug)]
struct Workers {
    /// Workers that share the partitions in the first state.
    settled: usize,
    /// Workers that start at any time.
    joining: usize,
}

const ONE_JOINS_ONE: Workers = Workers {
    settled: 1,
    joining: 1,
};
const TWO_JOIN: Workers = Workers {
    settled: 0,
    joining: 2,
};
const TWO_AT_REST: Workers = Workers {
    settled: 2,
    joining: 0,
};
const ONE_JOINS_TWO: Workers = Workers {
    settled: 2,
    joining: 1,
};

/// Bounds of one search.
struct Search {
    workers: Workers,
    /// Faults in their order. Each may happen anywhere and at any time.
    faults: Vec<Fault>,
    /// Rules whose breach ends the search.
    rules: Vec<Rule>,
    planted: &'static str,
    now: Instant,
}

impl Search {
    const fn have_all_started(&self, world: &World) -> bool {
        world.workers == self.workers.settled + self.workers.joining
    }
}

impl Model for Search {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        PLANTED.set("");
        vec![World::at_rest(self.now, self.workers.settled)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if world.broken.is_some() {
            return;
        }
        // The checker has a thread of its own. It calls this method before `next_state`.
        PLANTED.set(self.planted);
        let enabled = world.enabled();
        if enabled.prompt.is_empty() {
            actions.push(Action::Tick);
        }
        actions.extend(enabled.prompt);
        actions.extend(enabled.late);
        if !self.have_all_started(world) {
            actions.push(Action::StartWorker);
        }
        if let Some(fault) = self.faults.get(world.faults) {
            actions.extend((0..world.targets_of(*fault)).map(|index| Action::Fault(*fault, index)));
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut next = world.clone();
        next.apply(action)?;
        next.broken = next.broken.filter(|rule| self.rules.contains(rule));
        // Timers that no coordinator will read would tell states apart that behave the same.
        let mut coming = self.faults.iter().skip(next.faults);
        if next.coordinator.is_some() && !coming.any(|fault| fault.ends_coordinator()) {
            next.timers.clear();
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, world: &World| world.broken.is_none()),
            Property::sometimes(HAPPEN, |search: &Self, world: &World| {
                world.faults == search.faults.len()
            }),
            Property::sometimes(SETTLES, |search: &Self, world: &World| {
                world.faults == search.faults.len() && search.have_all_started(world) && world.is_at_rest()
            }),
        ]
    }
}

const SAFE: &str = "no rule is broken";
const HAPPEN: &str = "all faults happen";
const SETTLES: &str = "all partitions end up owned despite the faults";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Broken(Rule),
    /// No rule is broken, and the group can come to rest after the faults.
    Settles,
    /// No rule is broken, but the group cannot come to rest after the faults.
    Stuck,
    /// No rule is broken, and a fault has no occasion, such as a late write in a group that writes nothing.
    NoOccasion,
}

/// Explores all states, or stops at a breach of `rules` and prints a short way to it.
fn search(workers: Workers, faults: &[Fault], rules: &[Rule], planted: &'static str) -> Outcome {
    let started = Instant::now();
    let search = Search {
        workers,
        faults: faults.to_vec(),
        rules: rules.to_vec(),
        planted,
        // The model subtracts up to two sessions from this time.
        now: started + 2 * SESSION,
    };
    let checker = search
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .target_state_count(MAX_TRANSITIONS)
        .spawn_bfs()
        .join();
    let states = checker.unique_state_count();
    println!(
        "{states} states in {:.0?}: {workers:?}, {faults:?} {planted}",
        started.elapsed()
    );
    if let Some(path) = checker.discovery(SAFE) {
        let rule = path.last_state().broken.unwrap();
        println!("{rule:?} is broken after {:?}", path.into_actions());
        return Outcome::Broken(rule);
    }
    assert!(
        checker.state_count() < MAX_TRANSITIONS,
        "the search is incomplete"
    );
    if checker.discovery(SETTLES).is_some() {
        Outcome::Settles
    } else if checker.discovery(HAPPEN).is_some() {
        Outcome::Stuck
    } else {
        Outcome::NoOccasion
    }
}

/// Checks that the rules hold, and that the group can come to rest if the faults can happen.
fn check(workers: Workers, faults: &[Fault]) {
    let outcome = search(workers, faults, Rule::ALL, "");
    assert_matches!(
        outcome,
        Outcome::Settles | Outcome::NoOccasion,
        "{outcome:?} with {workers:?} and {faults:?}"
    );
}

/// Planted defect, a small search that finds it, and the rule that it breaks.
type Case = (&'static str, Workers, &'static [Fault], Rule);

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("group-no-revocation", ONE_JOINS_ONE, &[], Rule::OneOwner),
    ("group-early-confirmation", ONE_JOINS_ONE, &[], Rule::OneOwner),
    ("group-short-session", TWO_AT_REST, &[Fault::NewCoordinator], Rule::OneOwner),
    ("group-outdated-timers", TWO_AT_REST, &[Fault::NewCoordinator, Fault::NewCoordinator], Rule::OneOwner),
    ("group-eager-successor", TWO_AT_REST, &[Fault::Successor], Rule::OneOwner),
    ("group-no-drift-margin", TWO_AT_REST, &[Fault::Pause], Rule::OneOwner),
    ("group-token-of-last-stamp", TWO_AT_REST, &[Fault::Death], Rule::TokensRise),
    ("group-old-token", ONE_JOINS_ONE, &[], Rule::NoStaleCommit),
    ("group-unfenced-commit", ONE_JOINS_ONE, &[], Rule::NoStaleCommit),
    ("group-unfenced-write", ONE_JOINS_ONE, &[Fault::NewCoordinator], Rule::NoStaleCommit),
];

/// Cases that take seconds each.
#[rustfmt::skip]
const LARGE_CASES: &[Case] = &[
    ("group-delayed-join", TWO_JOIN, &[Fault::RepeatedRequest], Rule::OneOwner),
    ("group-counts-from-answer", TWO_JOIN, &[Fault::LateAnswer], Rule::OneOwner),
    ("group-early-answer", ONE_JOINS_TWO, &[Fault::Leave, Fault::NewCoordinator], Rule::OneOwner),
];

fn check_case((defect, workers, faults, rule): Case) {
    assert_eq!(
        search(workers, faults, &[rule], defect),
        Outcome::Broken(rule),
        "{defect}"
    );
    assert_eq!(
        search(workers, faults, Rule::ALL, ""),
        Outcome::Settles,
        "{defect}"
    );
}

#[test]
fn each_planted_defect_breaks_its_rule_which_holds_otherwise() {
    CASES.iter().copied().for_each(check_case);
}

#[test]
fn two_workers_at_rest_survive_any_fault() {
    for fault in Fault::ALL {
        check(TWO_AT_REST, &[*fault]);
    }
}

#[test]
#[ignore = "takes minutes"]
fn defects_that_need_larger_searches_break_their_rules() {
    LARGE_CASES.iter().copied().for_each(check_case);
}

#[test]
#[ignore = "takes minutes"]
fn a_second_worker_joins_despite_any_fault() {
    for fault in Fault::ALL {
        assert_eq!(search(ONE_JOINS_ONE, &[*fault], Rule::ALL, ""), Outcome::Settles);
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_third_worker_joins_despite_any_fault_but_an_outage() {
    for fault in Fault::ALL.iter().filter(|fault| **fault != Fault::Outage) {
        check(ONE_JOINS_TWO, &[*fault]);
    }
}

/// Faults that make at most a few hundred states in a group at rest. The others make thousands.
fn small_faults() -> impl Iterator<Item = Fault> {
    let large = [
        Fault::LostMessage,
        Fault::LateRequest,
        Fault::Pause,
        Fault::Outage,
    ];
    Fault::ALL
        .iter()
        .copied()
        .filter(move |fault| !large.contains(fault))
}

#[test]
#[ignore = "takes minutes"]
fn two_workers_at_rest_survive_two_small_faults() {
    for first in small_faults() {
        for second in small_faults() {
            check(TWO_AT_REST, &[first, second]);
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn two_workers_at_rest_survive_a_pause_and_a_small_fault() {
    for fault in small_faults() {
        check(TWO_AT_REST, &[Fault::Pause, fault]);
        check(TWO_AT_REST, &[fault, Fault::Pause]);
    }
}

#[test]
#[ignore = "takes minutes"]
fn two_workers_at_rest_survive_a_late_request_and_a_small_fault() {
    for fault in small_faults() {
        check(TWO_AT_REST, &[Fault::LateRequest, fault]);
        check(TWO_AT_REST, &[fault, Fault::LateRequest]);
    }
}
