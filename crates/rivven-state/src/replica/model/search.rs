//! [`search`]: explores every order of the steps of three nodes, interleaved with the events of a script.

use std::sync::OnceLock;

use rivven_cluster::NodeId;
use stateright::{Checker as _, HasDiscoveries, Model, Property};
use tokio::time::Instant;

use super::{
    events::Event,
    log::Logged,
    steps::NodeStep,
    world::{Product, Rule, Stage, World},
};
use crate::state::planted::PLANTED;

/// A search that reaches this number of transitions fails as incomplete. The limit bounds its time and memory.
const MAX_TRANSITIONS: usize = 1_000_000;

const SAFE: &str = "no rule is broken";
const HAPPEN: &str = "all events happen";
const SERVE: &str = "all replicas end up serving";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Broken(Rule),
    /// No rule is broken, and all replicas can end up serving.
    Serves,
    /// No rule is broken, but the replicas cannot all serve after the script.
    Stuck,
    /// No rule is broken, but the script cannot run to its end, because one of its events never becomes possible. For
    /// example, the script sends a snapshot to a node that never lags.
    NoOccasion,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Step(NodeId, NodeStep),
    Event(Event),
    BeginLastComparison,
    End,
}

impl Action {
    fn describe(self) -> String {
        match self {
            Self::Step(id, step) => format!("{id}:{step:?}"),
            Self::Event(event) => format!("{event:?}"),
            Self::BeginLastComparison => "LastComparison".into(),
            Self::End => "End".into(),
        }
    }
}

/// Action together with the state that it leads to.
///
/// The state is computed in advance, because only trying a step shows whether the step is possible. The search needs
/// that knowledge for [`Event::Rest`], which may happen only when no step is possible.
#[derive(Clone, PartialEq)]
struct Transition {
    action: Action,
    next: World,
}

struct Search {
    script: Vec<Event>,
    /// Rules to check. The search ends as soon as one of them is broken.
    rules: Vec<Rule>,
    planted: &'static str,
    product: Product,
    first_breach: OnceLock<World>,
}

impl Search {
    /// Whether `world` is the first state found that breaks a rule. The first such state has the shortest trace. Later
    /// ones are hidden from the model checker, which would otherwise report their longer traces instead.
    fn is_first_breach(&self, world: &World) -> bool {
        !world.broken.is_empty() && self.first_breach.get_or_init(|| world.clone()) == world
    }

    /// Possible steps of the nodes.
    fn steps(&self, world: &World) -> impl Iterator<Item = Transition> {
        let candidates = world.candidate_steps(&self.product);
        candidates.into_iter().filter_map(move |(id, step)| {
            let mut next = world.clone();
            next.take(&self.product, id, step)?;
            let action = Action::Step(id, step);
            Some(Transition { action, next })
        })
    }

    /// Transition for the next event of the script, given that `done` events have happened. After the last event, the
    /// transition starts the final comparison of the replicas.
    fn event(&self, world: &World, done: usize, is_at_rest: bool) -> Option<Transition> {
        let Some(&event) = self.script.get(done) else {
            return (is_at_rest && world.all_serve()).then(|| begin_last_comparison(world));
        };
        let mut next = world.after(&self.product, event, is_at_rest)?;
        next.stage = Stage::Script(done + 1);
        let action = Action::Event(event);
        Some(Transition { action, next })
    }
}

fn begin_last_comparison(world: &World) -> Transition {
    let mut next = world.clone();
    next.stage = Stage::LastComparison { is_disputed: false };
    next.log.entries.push(Logged::Compare);
    let action = Action::BeginLastComparison;
    Transition { action, next }
}

fn end(world: &World, is_disputed: bool) -> Transition {
    let mut next = world.clone();
    next.end(is_disputed);
    let action = Action::End;
    Transition { action, next }
}

impl Model for Search {
    type State = World;
    type Action = Transition;

    fn init_states(&self) -> Vec<World> {
        vec![World::founded()]
    }

    fn actions(&self, world: &World, transitions: &mut Vec<Transition>) {
        if !world.broken.is_empty() {
            return;
        }
        // `PLANTED` is thread-local, and the checker runs on its own thread.
        PLANTED.set(self.planted);
        match world.stage {
            Stage::Script(done) => {
                transitions.extend(self.steps(world));
                let is_at_rest = transitions.is_empty();
                transitions.extend(self.event(world, done, is_at_rest));
            }
            Stage::LastComparison { is_disputed } => {
                // Take the `Follow` steps first, so that all replicas hash their data before any replica compares the
                // hashes. In the final comparison, no replica thus times out while it waits for a hash.
                let follows = |taken: &&Transition| matches!(taken.action, Action::Step(_, NodeStep::Follow));
                let steps = Vec::from_iter(self.steps(world));
                match steps.iter().find(follows) {
                    Some(first) => transitions.push(first.clone()),
                    None if steps.is_empty() => transitions.push(end(world, is_disputed)),
                    None => transitions.extend(steps),
                }
            }
            Stage::Ended => {}
        }
    }

    fn next_state(&self, _world: &World, transition: Transition) -> Option<World> {
        let mut next = transition.next;
        next.broken.retain(|rule| self.rules.contains(rule));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |search: &Self, world: &World| {
                !search.is_first_breach(world)
            }),
            Property::sometimes(HAPPEN, |search: &Self, world: &World| {
                world.stage == Stage::Script(search.script.len())
            }),
            Property::sometimes(SERVE, |_, world: &World| {
                world.stage == Stage::Ended && world.all_serve()
            }),
        ]
    }
}

/// Explores all states of the model. If a state breaks one of `rules`, stops and prints a shortest trace to that state.
pub(super) fn search(script: &[Event], rules: &[Rule], planted: &'static str) -> Outcome {
    let started = Instant::now();
    let search = Search {
        script: script.to_vec(),
        rules: rules.to_vec(),
        planted,
        product: Product::build(),
        first_breach: OnceLock::new(),
    };
    let checker = search
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .target_state_count(MAX_TRANSITIONS)
        .spawn_bfs()
        .join();
    let states = checker.unique_state_count();
    println!(
        "{states} states in {:.0?}: {script:?} {planted}",
        started.elapsed()
    );
    let mut discoveries = checker.discoveries();
    // Reset the thread-local `PLANTED`. The checker has set it while it replayed its traces on this thread.
    PLANTED.set("");
    if let Some(path) = discoveries.remove(SAFE) {
        let rule = path.last_state().broken[0];
        let actions = Vec::from_iter(path.into_actions().iter().map(|taken| taken.action.describe()));
        println!("{rule:?} is broken after {}", actions.join(" "));
        return Outcome::Broken(rule);
    }
    assert!(
        checker.state_count() < MAX_TRANSITIONS,
        "the search is incomplete"
    );
    if discoveries.contains_key(SERVE) {
        Outcome::Serves
    } else if discoveries.contains_key(HAPPEN) {
        Outcome::Stuck
    } else {
        Outcome::NoOccasion
    }
}
