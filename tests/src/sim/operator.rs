//! The scenarios of `operator_scenarios` on simulated machines.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod commands;
mod site;

use std::time::Duration;

pub use operator_scenarios::Mistake;
use operator_scenarios::{Outcome, Trial};
use rivven_sim::World;

use self::site::Simulated;

/// Simulated time that one mistake takes, roughly.
const ROUND_TIME: Duration = Duration::from_secs(30);

/// Mistakes of the scenario `operator`: all with files, backups and clocks that the nodes must survive.
#[must_use]
pub fn survived() -> Vec<Mistake> {
    simulated(Mistake::kinds().concat())
}

/// Mistakes of the scenario `exhaustion`.
#[must_use]
pub fn exhaustions() -> Vec<Mistake> {
    simulated(Mistake::exhaustions())
}

/// Mistakes whose names contain one of the texts in a list such as `store-empty,-one`, or for `any` all with files,
/// backups and clocks. `None` if there is none.
#[must_use]
pub fn named(list: &str) -> Option<Vec<Mistake>> {
    let texts = if list == "any" { "" } else { list };
    let named = simulated(texts.split(',').flat_map(Mistake::named).collect());
    (!named.is_empty()).then_some(named)
}

fn simulated(mut mistakes: Vec<Mistake>) -> Vec<Mistake> {
    mistakes.retain(|mistake| !mistake.needs_processes());
    mistakes
}

/// Makes some of `mistakes` for about this long, one after the other, or a single exhaustion. Consecutive seeds begin
/// with consecutive mistakes.
///
/// # Panics
/// There are fewer than three nodes.
pub async fn no_mistake_mixes_destroys_or_hides(
    world: World,
    nodes: u64,
    time: Duration,
    mistakes: Vec<Mistake>,
) {
    assert!(nodes >= 3, "the scenario needs three nodes");
    let rounds = time.as_secs().div_ceil(ROUND_TIME.as_secs());
    if rounds == 0 {
        return world.violation("only 0 mistakes were made");
    }
    let first = mistakes[usize::try_from(world.seed() % mistakes.len() as u64).unwrap()];
    let mut planned = vec![first];
    if !first.is_exhaustion() {
        let mut chance = world.chance(2);
        let others = Vec::from_iter(mistakes.into_iter().filter(|mistake| !mistake.is_exhaustion()));
        planned.extend((1..rounds).filter_map(|_| chance.pick(&others).copied()));
    }
    make_mistakes(&world, nodes, &planned).await;
}

/// Makes the `planned` mistakes in their order, and reports what breaks a rule as a violation.
pub async fn make_mistakes(world: &World, nodes: u64, planned: &[Mistake]) -> Outcome {
    let has_limits = planned.iter().any(|mistake| mistake.is_exhaustion());
    let site = Simulated::start(world, nodes, has_limits).await;
    let mut trial = Trial::new(site, world.seed());
    if let Err(violation) = Box::pin(trial.run(planned)).await {
        world.violation(format_args!("{violation:#}"));
    }
    let outcome = trial.outcome();
    for _ in 0..outcome.acknowledged {
        world.trace().count("acknowledged");
    }
    outcome
}
