//! Open-loop writer: starts writes at a fixed rate, however long earlier writes take. It measures the duration of a
//! failover.

use std::{
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};

use anyhow::Context as _;
use rivven_cluster::NodeId;
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior},
};

use super::{
    Harness, History, Outcome, WriteRecord,
    load::{Shared, value_of},
};
use crate::client::AdminClient;

/// Interval between two writes.
pub(crate) const PACE: Duration = Duration::from_millis(5);
/// Time limit of one write.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent writes; at the limit, a write is skipped.
const MAX_IN_FLIGHT: usize = 256;
/// Maximum number of writes in one run; the record of each stays in memory.
const MAX_WRITES: u64 = 100_000;

/// Open-loop client that starts a write every 5 ms, to each node in turn, and never retries one.
///
/// When the leader dies, closed-loop writers all wait for an answer from it. This client shows when the cluster
/// accepts writes again.
#[derive(Debug)]
pub struct Arrivals {
    shared: Arc<Shared>,
    pacer: JoinSet<()>,
}

impl Arrivals {
    /// Starts writing to every node of `harness`, running or not. Keys have the prefix `name`.
    pub fn start(harness: &Harness, name: &str) -> anyhow::Result<Self> {
        let mut targets = Vec::new();
        for id in harness.ids() {
            let client = harness.node(id)?.client().renew(ATTEMPT_TIMEOUT);
            targets.push((id, Arc::new(Mutex::new(Vec::new())), client));
        }
        anyhow::ensure!(!targets.is_empty(), "the harness has no node");
        let shared: Arc<Shared> = Arc::default();
        let mut pacer = JoinSet::new();
        pacer.spawn(pace(targets, name.to_owned(), Arc::clone(&shared)));
        Ok(Self { shared, pacer })
    }

    /// Completed writes.
    #[must_use]
    pub fn history(&self) -> History {
        self.shared.history()
    }

    /// Stops starting writes, waits for those in progress, and returns all of them.
    pub async fn stop(mut self) -> anyhow::Result<History> {
        self.shared.stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.pacer.join_next().await {
            ended.context("the writer panicked")?;
        }
        Ok(self.shared.history())
    }
}

/// Node with its idle connections, and a client from which further connections are made.
type Target = (NodeId, Arc<Mutex<Vec<AdminClient>>>, AdminClient);

async fn pace(targets: Vec<Target>, name: String, shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut writes = JoinSet::new();
    for (sequence, (node, idle, spare)) in (0..MAX_WRITES).zip(targets.iter().cycle()) {
        ticks.tick().await;
        if shared.stopping.load(Ordering::Relaxed) {
            break;
        }
        while writes.try_join_next().is_some() {}
        if writes.len() >= MAX_IN_FLIGHT {
            continue;
        }
        let unused = idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let client = unused.unwrap_or_else(|| spare.renew(ATTEMPT_TIMEOUT));
        let node = *node;
        let idle = Arc::clone(idle);
        let shared = Arc::clone(&shared);
        let key = format!("{name}/{sequence}");
        writes.spawn(async move {
            let (client, write) = attempt(client, key, node).await;
            idle.lock().unwrap_or_else(PoisonError::into_inner).push(client);
            shared.record(write);
        });
    }
    while writes.join_next().await.is_some() {}
}

async fn attempt(mut client: AdminClient, key: String, node: NodeId) -> (AdminClient, WriteRecord) {
    let attempted = Instant::now();
    let outcome = match client.put(&key, value_of(&key)).await {
        Ok(_) => Outcome::Acknowledged,
        Err(error) if error.may_have_happened() => Outcome::Unknown,
        Err(_) => Outcome::Failed,
    };
    let write = WriteRecord {
        key,
        outcome,
        attempts: 1,
        attempted,
        finished: Instant::now(),
        node,
    };
    (client, write)
}
