//! Probes that tell whether the cluster serves at this moment, and what its verdict is.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::select_ok, stream::FuturesUnordered};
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
        let mut answers: FuturesUnordered<_> = self.writable.iter().map(|node| self.led_by(*node)).collect();
        let mut served = BTreeSet::new();
        let mut errors = String::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(partitions) => served.extend(partitions),
                Err(error) => errors.push_str(&format!("; {error}")),
            }
            if served.len() == PARTITIONS as usize {
                return Ok(());
            }
        }
        Err(format!("{} of {PARTITIONS} are served{errors}", served.len()))
    }

    async fn led_by(&self, node: NodeId) -> Attempt<Vec<u32>> {
        let failed = |error| format!("node {node}: {error}");
        let mut client = self.client(node)?;
        client
            .get("probe", ReadLevel::Linearizable)
            .await
            .map_err(failed)?;
        let partitions = client.assignments().await.map_err(failed)?.partitions;
        let led = partitions
            .iter()
            .filter(|partition| partition.leader == Some(node));
        Ok(led.map(|partition| partition.partition).collect())
    }

    /// Verdict of `rivven-node status` on `node`.
    pub(super) async fn verdict(&self, node: NodeId) -> Attempt<ClusterHealth> {
        let health = self.client(node)?.health().await;
        health.map_err(|error| format!("node {node}: {error}"))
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
