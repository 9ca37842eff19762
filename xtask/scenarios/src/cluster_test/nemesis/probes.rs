//! Probes that tell whether the cluster serves at this moment, and what its verdict is.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::select_ok, stream::FuturesUnordered};
use rivven_admin::internal::ops;
use rivven_cluster::{ClusterHealth, NodeId};
use rivven_node::{
    client::{AdminClient, ReadLevel},
    harness::Harness,
};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use crate::cluster_test::context::PARTITIONS;

/// Interval at which attempts begin. They overlap, so an attempt that hangs delays no other.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit of one request.
pub(super) const REQUEST_LIMIT: Duration = Duration::from_secs(4);

/// Result of an attempt; the error says what was seen instead.
pub(super) type Attempt<T = ()> = Result<T, String>;

/// Leader of each partition that has one, by the partition's number.
type Leaders = BTreeMap<u32, NodeId>;

/// Nodes of a cluster while faults are in place.
#[derive(Debug)]
pub(super) struct Probes<'a> {
    pub(super) harness: &'a Harness,
    /// Nodes of the healthy majority.
    pub(super) healthy: Vec<NodeId>,
    /// Nodes that run and whose disk works, healthy or not.
    pub(super) writable: Vec<NodeId>,
}

impl Probes<'_> {
    pub(super) fn client(&self, node: NodeId) -> Attempt<AdminClient> {
        let process = self.harness.node(node).map_err(|error| error.to_string())?;
        Ok(process.client().with_timeout(REQUEST_LIMIT))
    }

    /// Writes a key through any node of the healthy majority.
    pub(super) async fn key(&self) -> Attempt {
        let writes = self.healthy.iter().map(|node| {
            Box::pin(async move {
                let written = self.client(*node)?.put("probe", Bytes::new()).await;
                written.map_err(|error| format!("node {node}: {error}"))
            })
        });
        select_ok(writes).await.map(drop)
    }

    /// Checks that every partition has a leader that could acknowledge a write.
    ///
    /// The nodes may store no records, so the probe checks what a write needs: the node runs, its disk works, and
    /// after a linearizable read, by which leaders renew their leases, it still finds itself as the leader.
    pub(super) async fn partitions(&self) -> Attempt {
        all_served(&self.writable, |node| self.leaders_known_to(node)).await
    }

    async fn leaders_known_to(&self, node: NodeId) -> Attempt<Leaders> {
        let failed = |error| format!("node {node}: {error}");
        let mut client = self.client(node)?;
        client
            .get("probe", ReadLevel::Linearizable)
            .await
            .map_err(failed)?;
        let partitions = client
            .send(ops::Assignments::default())
            .await
            .map_err(failed)?
            .partitions;
        let leaders = partitions
            .iter()
            .filter_map(|partition| Some((partition.partition, partition.leader?)));
        Ok(leaders.collect())
    }

    /// Verdict of `rivven-node status` on `node`.
    pub(super) async fn verdict(&self, node: NodeId) -> Attempt<ClusterHealth> {
        let health = self.client(node)?.send(ops::Health).await;
        health.map_err(|error| format!("node {node}: {error}"))
    }
}

/// Checks that every partition is led by one of `nodes`, according to that node's own answer to `ask`.
///
/// The nodes answer at different times. If a leadership moves in between, the new leader may answer before the move and
/// the old leader after it. Then neither claims the partition, although it always had a leader. So the nodes are asked
/// a second time if all have answered, and their answers differ.
async fn all_served<F: Future<Output = Attempt<Leaders>>>(
    nodes: &[NodeId],
    ask: impl Fn(NodeId) -> F,
) -> Attempt {
    let mut answers = Answers::collect(nodes, &ask).await;
    let has_moved = answers.errors.is_empty() && answers.distinct_leaders.len() > 1;
    if !answers.all_are_served() && has_moved {
        answers = Answers::collect(nodes, &ask).await;
    }
    if answers.all_are_served() {
        return Ok(());
    }
    let served = answers.served.len();
    Err(format!("{served} of {PARTITIONS} are served{}", answers.errors))
}

/// Answers of the nodes to one round of requests for the partition leaders.
#[derive(Debug, Default)]
struct Answers {
    /// Partitions whose leader has named itself.
    served: BTreeSet<u32>,
    distinct_leaders: BTreeSet<Leaders>,
    /// Errors of the nodes that have not answered, each after a semicolon.
    errors: String,
}

impl Answers {
    /// Asks all `nodes` at once. Does not wait for further answers once all partitions are served.
    async fn collect<F: Future<Output = Attempt<Leaders>>>(
        nodes: &[NodeId],
        ask: impl Fn(NodeId) -> F,
    ) -> Self {
        let calls = nodes
            .iter()
            .map(|&node| ask(node).map(move |answer| (node, answer)));
        let mut calls: FuturesUnordered<_> = calls.collect();
        let mut answers = Self::default();
        while !answers.all_are_served()
            && let Some((node, answer)) = calls.next().await
        {
            match answer {
                Ok(leaders) => {
                    let led = leaders.iter().filter(|(_, leader)| **leader == node);
                    answers.served.extend(led.map(|(partition, _)| partition));
                    answers.distinct_leaders.insert(leaders);
                }
                Err(error) => answers.errors.push_str(&format!("; {error}")),
            }
        }
        answers
    }

    fn all_are_served(&self) -> bool {
        self.served.len() == PARTITIONS as usize
    }
}

/// Makes attempts until `deadline`, or until `seen` returns `true` for a result.
async fn attempt_until<F: Future<Output = Attempt>>(
    deadline: Instant,
    attempt: impl Fn() -> F,
    mut seen: impl FnMut(Attempt) -> bool,
) {
    let mut running = FuturesUnordered::new();
    let mut tick = interval(ATTEMPT_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            Some(result) = running.next() => if seen(result) {
                return;
            },
            () = sleep_until(deadline) => return,
            _ = tick.tick() => running.push(attempt()),
        }
    }
}

/// Time until an attempt succeeds. After `limit`, fails with the last error.
pub(super) async fn first_success<F: Future<Output = Attempt>>(
    limit: Duration,
    attempt: impl Fn() -> F,
) -> Attempt<Duration> {
    let began = Instant::now();
    let mut last = Err("no answer".to_owned());
    attempt_until(began + limit, attempt, |result| {
        last = result;
        last.is_ok()
    })
    .await;
    last.map(|()| began.elapsed())
        .map_err(|error| format!("not within {limit:?}; last seen: {error}"))
}

/// Longest time without a successful attempt during `window`. `None` if that time lasted until the end of the window.
pub(super) async fn longest_pause<F: Future<Output = Attempt>>(
    window: Duration,
    attempt: impl Fn() -> F,
) -> Option<Duration> {
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    attempt_until(last + window, attempt, |result| {
        if result.is_ok() {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        false
    })
    .await;
    (last.elapsed() < longest.max(REQUEST_LIMIT)).then_some(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Attempt that hangs if it begins between the two times, in seconds.
    async fn attempt(began: Instant, (from, to): (u64, u64)) -> Attempt {
        if (from..to).contains(&began.elapsed().as_secs()) {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    /// Probes nodes 1 and 2. Node 1 is slow: it needs 2 s for an answer, or fails after that time if it `is_down`. It
    /// leads all partitions for the first second, and node `next_leader` leads them from then on.
    async fn probe_during_move(next_leader: NodeId, is_down: bool) -> Attempt {
        let began = Instant::now();
        let ask = |node| async move {
            if node == 1 {
                tokio::time::sleep(Duration::from_secs(2)).await;
                if is_down {
                    return Err("node 1: no answer".to_owned());
                }
            }
            let has_moved = began.elapsed() >= Duration::from_secs(1);
            let leader = if has_moved { next_leader } else { 1 };
            Ok((0..PARTITIONS).map(|partition| (partition, leader)).collect())
        };
        all_served(&[1, 2], ask).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_leadership_that_moves_between_two_answers_counts_as_served() {
        assert_eq!(probe_during_move(2, false).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_is_not_asked_or_does_not_answer_serves_nothing() {
        let none_served = format!("0 of {PARTITIONS} are served");
        assert_eq!(probe_during_move(3, false).await, Err(none_served.clone()));
        let error = format!("{none_served}; node 1: no answer");
        assert_eq!(probe_during_move(2, true).await, Err(error));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_measured_although_attempts_hang() {
        let window = Duration::from_secs(10);
        let began = Instant::now();
        let first = first_success(window, || attempt(began, (0, 3))).await;
        assert_eq!(first, Ok(Duration::from_secs(3)));
        let began = Instant::now();
        let pause = longest_pause(window, || attempt(began, (1, 3))).await;
        assert_eq!(pause, Some(Duration::from_millis(2_100)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_without_an_end_is_no_success() {
        let window = Duration::from_secs(10);
        let began = Instant::now();
        assert!(first_success(window, || attempt(began, (0, 99))).await.is_err());
        let began = Instant::now();
        assert_eq!(longest_pause(window, || attempt(began, (1, 99))).await, None);
    }
}
