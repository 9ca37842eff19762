//! Finds entities that wait for each other in a circle.
//!
//! A call of a handler waits for the handler that has the turn of the called entity, and so for all calls of that handler.
//! A call that has queued for a while follows these edges from owner to owner (Chandy, Misra, Haas: "Distributed deadlock
//! detection", 1983). It is in a circle if it comes back to itself.
//!
//! The edges are seen one after the other, and one may have ended by its timeout before the next began. So a circle counts
//! only if two searches find it. Of the queued calls in a circle, only the one with the highest id is refused, which frees the
//! others.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use rivven_cluster_client::entity::{handling::Awaited, wire::CallId};
use rivven_transport::methods;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// First and longest pause between two searches of one call.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Most calls that one search asks about.
const MAX_STEPS: usize = 4_096;

methods! {
    /// Asks the owner of an entity what a call of it waits for.
    pub(crate) AskWait = 0x0260, "cluster.entity-wait", Client, 8 << 10 => 1 << 20, Awaited => Option<Wait>;
}

/// Reason why a call of an entity has no answer yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Wait {
    /// Whether the call waits for its turn. Otherwise the running handler is its own.
    pub(crate) is_queued: bool,
    /// Calls that the running handler waits for.
    pub(crate) awaited: Vec<Awaited>,
}

/// Waits until the queued call `own` must be refused. Returns the calls of its circle, beginning with `own`.
pub(crate) async fn watch<F>(own: &Awaited, ask: impl Fn(Awaited) -> F) -> Vec<Awaited>
where
    F: Future<Output = Option<Wait>>,
{
    let mut pause = FIRST_PAUSE;
    loop {
        sleep(pause).await;
        if let Some(circle) = confirmed_search(own, &ask).await {
            return circle;
        }
        pause = MAX_PAUSE.min(2 * pause);
    }
}

async fn confirmed_search<F>(own: &Awaited, ask: &impl Fn(Awaited) -> F) -> Option<Vec<Awaited>>
where
    F: Future<Output = Option<Wait>>,
{
    let circle = search(own, ask).await?;
    let again = search(own, ask).await?;
    (again == circle).then_some(circle)
}

/// Finds a circle in which `own` is the queued call with the highest id.
async fn search<F>(own: &Awaited, ask: &impl Fn(Awaited) -> F) -> Option<Vec<Awaited>>
where
    F: Future<Output = Option<Wait>>,
{
    // Each call that was reached, with the call that waits for it.
    let mut reached = BTreeMap::<CallId, Awaited>::new();
    let mut open = vec![own.clone()];
    for _ in 0..MAX_STEPS {
        let call = open.pop()?;
        let wait = ask(call.clone()).await;
        let Some(wait) = wait.filter(|wait| !wait.is_queued || call.call <= own.call) else {
            continue;
        };
        for next in wait.awaited {
            if next.call == own.call {
                return Some(path_to(call, &reached));
            }
            if let Entry::Vacant(entry) = reached.entry(next.call) {
                entry.insert(call.clone());
                open.push(next);
            }
        }
    }
    None
}

fn path_to(last: Awaited, reached: &BTreeMap<CallId, Awaited>) -> Vec<Awaited> {
    let backwards = std::iter::successors(Some(last), |call| reached.get(&call.call).cloned());
    let mut path = Vec::from_iter(backwards);
    path.reverse();
    path
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use futures_util::FutureExt as _;
    use rivven_types::internal::SplitMix64;

    use super::*;

    /// Queued calls, each from the running handler of one entity to another entity.
    struct Graph(Vec<(u64, u64)>);

    impl Graph {
        fn call(&self, number: usize) -> Awaited {
            Awaited {
                name: "rooms".into(),
                id: self.0[number].1.to_string(),
                call: CallId((number as u128).to_be_bytes()),
            }
        }

        fn wait(&self, call: &Awaited) -> Wait {
            let of_called = (0..self.0.len()).filter(|number| self.0[*number].0.to_string() == call.id);
            Wait {
                is_queued: true,
                awaited: of_called.map(|number| self.call(number)).collect(),
            }
        }

        fn is_refused(&self, number: usize) -> bool {
            let ask = |call: Awaited| ready(Some(self.wait(&call)));
            let found = confirmed_search(&self.call(number), &ask).now_or_never();
            found.unwrap().is_some()
        }

        /// Whether the calls with the given `numbers` lead from the entity `from` to `to`.
        fn leads(&self, numbers: &[usize], from: u64, to: u64) -> bool {
            let mut reached = vec![from];
            for _ in numbers {
                let calls = numbers.iter().map(|number| self.0[*number]);
                let next = calls.filter(|(caller, _)| reached.contains(caller));
                let next = Vec::from_iter(next.map(|(_, called)| called));
                reached.extend(next);
                reached.sort_unstable();
                reached.dedup();
            }
            reached.contains(&to)
        }
    }

    #[test]
    fn only_calls_in_a_circle_are_refused_and_no_circle_stays() {
        let mut refusals = 0;
        for seed in 0..200 {
            let mut random = SplitMix64::new(seed, 0);
            let graph = Graph((0..8).map(|_| (random.below(8), random.below(8))).collect());
            let all = Vec::from_iter(0..graph.0.len());
            let (refused, left): (Vec<usize>, Vec<usize>) =
                all.iter().partition(|number| graph.is_refused(**number));
            let is_in_circle = |among: &[usize], number: usize| {
                let (caller, called) = graph.0[number];
                graph.leads(among, called, caller)
            };
            assert!(
                refused.iter().all(|number| is_in_circle(&all, *number)),
                "seed {seed}"
            );
            assert!(
                !left.iter().any(|number| is_in_circle(&left, *number)),
                "seed {seed}"
            );
            refusals += refused.len();
        }
        assert!(refusals > 200, "{refusals}");
    }

    #[test]
    fn one_call_of_a_long_circle_is_refused() {
        let graph = Graph((0..50).map(|entity| (entity, (entity + 1) % 50)).collect());
        assert_eq!(
            Vec::from_iter((0..50).filter(|number| graph.is_refused(*number))),
            [49]
        );
    }

    #[test]
    fn a_circle_whose_first_edge_has_ended_meanwhile_refuses_nothing() {
        let graph = Graph(vec![(0, 1), (1, 0)]);
        let questions = Cell::new(0);
        let ask = |call: Awaited| {
            questions.update(|count| count + 1);
            ready((questions.get() <= 2).then(|| graph.wait(&call)))
        };
        assert_eq!(confirmed_search(&graph.call(1), &ask).now_or_never(), Some(None));
        assert_eq!(questions.get(), 3);
    }
}
