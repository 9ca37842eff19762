//! Workers that add to tallies, which are entities or typed keys, and the history of each tally.
//!
//! A worker uses one tally after the other. Two of its callers add to that tally at once, and a third reads it. No worker
//! repeats a call: every repetition is the library's own, and must apply once.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use futures_util::future::{join_all, try_join_all};
use rivven_cluster::{Client, Error, Outcome};
use tokio::time::{Instant, sleep};

use super::program::{first, second};
use crate::cluster_test::{
    context::{Context, STEP_LIMIT},
    nemesis::{
        checker::Checker,
        history::{Operation, Record, Value},
    },
};

/// Workers over QUIC, each of which must make progress during every fault. So many make it likely that each node owns
/// one of their current tallies.
const WORKERS: [Way; 9] = {
    use Way::{FirstRelease, SecondRelease, TypedKey};
    [
        FirstRelease,
        SecondRelease,
        FirstRelease,
        SecondRelease,
        FirstRelease,
        SecondRelease,
        FirstRelease,
        SecondRelease,
        TypedKey,
    ]
};

/// Workers over TCP, whose answers the balancer delays and loses.
const TCP_WORKERS: [Way; 2] = [Way::FirstRelease, Way::TypedKey];

/// Most operations of a history, and most of unknown outcome, in which the search of the checker is exponential.
const MAX_OPERATIONS: usize = 64;
const MAX_UNKNOWN: usize = 6;

/// Time limit of an operation. It outlasts a fail-over, so that the library repeats the calls that a fault hits.
const LIMIT: Duration = Duration::from_secs(4);

/// Pause of a caller between two additions, and between two reads.
const ADD_PAUSE: Duration = Duration::from_millis(200);
const READ_PAUSE: Duration = Duration::from_millis(400);

/// Minimum number of answered calls to entities per second. A tenth as many updates of keys must be answered.
const CALLS_FLOOR: usize = 2;

/// Way in which a worker reaches its tallies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// Entities, with the types of one release, whichever release their owner runs.
    FirstRelease,
    SecondRelease,
    TypedKey,
}

/// Workers and their histories.
#[derive(Debug)]
pub(in crate::cluster_test::nemesis) struct Tallies {
    began: Instant,
    /// Next amount, or name of a tally.
    next_number: AtomicU64,
    /// Number of acknowledged additions of each worker.
    writes: [AtomicU64; WORKERS.len()],
    tcp_writes: [AtomicU64; TCP_WORKERS.len()],
    finished: Mutex<Vec<Tally>>,
}

#[derive(Debug)]
struct Tally {
    way: Way,
    name: String,
    history: Mutex<Vec<Record>>,
}

struct Worker<'a> {
    way: Way,
    client: &'a Client,
    writes: &'a AtomicU64,
    stopped: &'a AtomicBool,
    /// Factor of [`LIMIT`].
    time_factor: &'a AtomicU32,
}

impl Tallies {
    pub(in crate::cluster_test::nemesis) fn new() -> Self {
        Self {
            began: Instant::now(),
            next_number: AtomicU64::new(1),
            writes: Default::default(),
            tcp_writes: Default::default(),
            finished: Mutex::default(),
        }
    }

    /// Number of acknowledged additions of each worker over QUIC.
    pub(in crate::cluster_test::nemesis) fn writes(&self) -> &[AtomicU64] {
        &self.writes
    }

    /// Works until `stopped`, and then reads every tally, which finds calls that were lost long after their answer.
    pub(in crate::cluster_test::nemesis) async fn run(
        &self,
        client: &Client,
        over_tcp: &Client,
        stopped: &AtomicBool,
        time_factor: &AtomicU32,
    ) -> Result<()> {
        let quic = WORKERS
            .into_iter()
            .zip(&self.writes)
            .map(|worker| (worker, client));
        let tcp = TCP_WORKERS
            .into_iter()
            .zip(&self.tcp_writes)
            .map(|worker| (worker, over_tcp));
        let workers = quic.chain(tcp).map(|((way, writes), client)| Worker {
            way,
            client,
            writes,
            stopped,
            time_factor,
        });
        let used = join_all(workers.map(|worker| self.work(worker))).await;
        try_join_all(used.iter().map(|tallies| self.read_all(client, tallies))).await?;
        lock(&self.finished).extend(used.into_iter().flatten());
        Ok(())
    }

    /// Checks that each tally has one history, that the checker would notice if not, and that there were enough calls.
    pub(in crate::cluster_test::nemesis) fn finish(
        &self,
        context: &mut Context<'_>,
        checker: &Checker,
    ) -> Result<()> {
        let floor = CALLS_FLOOR * usize::try_from(self.began.elapsed().as_secs())?;
        let mut of_entities = Vec::new();
        let mut of_keys = Vec::new();
        for tally in lock(&self.finished).iter() {
            let history = lock(&tally.history).clone();
            match tally.way {
                Way::FirstRelease | Way::SecondRelease => of_entities.push(history),
                Way::TypedKey => of_keys.push(history),
            }
        }
        checker.check(&of_entities).context("entities")?;
        checker.check(&of_keys).context("typed keys")?;
        let forged = of_entities.iter().find_map(|history| forgeries(history));
        let [lost, doubled] = forged.context("no entity has a history without an unknown outcome")?;
        checker.check_rejects(lost).context("a lost call")?;
        checker.check_rejects(doubled).context("a doubled call")?;

        context.facts.count("entities", of_entities.len());
        context.floor("calls to entities", answered_additions(&of_entities), floor)?;
        context.floor("updates of keys", answered_additions(&of_keys), floor / 10)?;
        let unknown = of_entities
            .iter()
            .chain(&of_keys)
            .map(|history| unknown_outcomes(history));
        context.facts.count("unknown additions", unknown.sum());
        let over_tcp = self.tcp_writes.iter().map(|count| count.load(Relaxed)).min();
        context.floor(
            "additions of each worker over TCP",
            usize::try_from(over_tcp.unwrap_or_default())?,
            1,
        )
    }

    /// Returns the tallies that the worker has used.
    async fn work(&self, worker: Worker<'_>) -> Vec<Tally> {
        let mut used = Vec::new();
        while !worker.stopped.load(Relaxed) {
            let tally = Tally {
                way: worker.way,
                name: format!("tally-{}", self.next_number.fetch_add(1, Relaxed)),
                history: Mutex::default(),
            };
            tokio::join!(
                Box::pin(self.keep_adding(&worker, &tally)),
                Box::pin(self.keep_adding(&worker, &tally)),
                Box::pin(self.keep_reading(&worker, &tally))
            );
            used.push(tally);
        }
        used
    }

    async fn keep_adding(&self, worker: &Worker<'_>, tally: &Tally) {
        while worker.goes_on_with(tally) {
            let amount = self.next_number.fetch_add(1, Relaxed);
            let called_us = self.now_us();
            match Box::pin(tally.add(worker.client, amount, worker.limit())).await {
                Ok(total) => {
                    worker.writes.fetch_add(1, Relaxed);
                    let total = Some(total);
                    tally.record(called_us, Some(self.now_us()), Operation::Add { amount, total });
                }
                // It stays out of the history, so the checker rejects any trace of it.
                Err(error) if error.outcome() == Outcome::NotDone => {}
                Err(_) => tally.record(called_us, None, Operation::Add { amount, total: None }),
            }
            sleep(ADD_PAUSE).await;
        }
    }

    async fn keep_reading(&self, worker: &Worker<'_>, tally: &Tally) {
        while worker.goes_on_with(tally) {
            // A read that fails has no effect.
            let _ = self.read(worker.client, tally, worker.limit()).await;
            sleep(READ_PAUSE).await;
        }
    }

    async fn read_all(&self, client: &Client, tallies: &[Tally]) -> Result<()> {
        for tally in tallies {
            let read = self.read(client, tally, STEP_LIMIT).await;
            read.with_context(|| format!("the last read of {}", tally.name))?;
        }
        Ok(())
    }

    async fn read(&self, client: &Client, tally: &Tally, limit: Duration) -> Result<(), Error> {
        let called_us = self.now_us();
        let total = Box::pin(tally.total(client, limit)).await?;
        tally.record(called_us, Some(self.now_us()), Operation::Total(total));
        Ok(())
    }

    fn now_us(&self) -> i64 {
        i64::try_from(self.began.elapsed().as_micros()).unwrap_or(i64::MAX)
    }
}

impl Worker<'_> {
    fn goes_on_with(&self, tally: &Tally) -> bool {
        let history = lock(&tally.history);
        !self.stopped.load(Relaxed)
            && history.len() < MAX_OPERATIONS
            && unknown_outcomes(&history) < MAX_UNKNOWN
    }

    fn limit(&self) -> Duration {
        LIMIT * self.time_factor.load(Relaxed)
    }
}

impl Tally {
    /// Returns the number of calls and their sum afterwards.
    async fn add(&self, client: &Client, amount: Value, limit: Duration) -> Result<[Value; 2], Error> {
        match self.way {
            Way::FirstRelease => {
                let entity = client.entity::<first::Tally>(&self.name).with_timeout(limit);
                let after = entity.call(&first::Add { amount }).await?;
                Ok([after.calls, after.sum])
            }
            Way::SecondRelease => {
                let entity = client.entity::<second::Tally>(&self.name).with_timeout(limit);
                let label = Some(amount.to_string());
                let after = entity.call(&second::Add { amount, label }).await?;
                Ok([after.calls, after.sum])
            }
            Way::TypedKey => {
                let key = client.key::<first::Tally>(&self.name).with_timeout(limit);
                let add = |tally: &mut first::Tally| {
                    tally.add(amount);
                    [tally.calls, tally.sum]
                };
                key.update(add).await
            }
        }
    }

    async fn total(&self, client: &Client, limit: Duration) -> Result<[Value; 2], Error> {
        let found = match self.way {
            Way::FirstRelease | Way::SecondRelease => {
                let entity = client.entity::<first::Tally>(&self.name).with_timeout(limit);
                entity.get().await?
            }
            Way::TypedKey => {
                let key = client.key::<first::Tally>(&self.name).with_timeout(limit);
                key.get().await?
            }
        };
        let found = found.unwrap_or_default();
        Ok([found.calls, found.sum])
    }

    fn record(&self, called_us: i64, answered_us: Option<i64>, operation: Operation) {
        lock(&self.history).push(Record {
            called_us,
            answered_us,
            operation,
        });
    }
}

/// Copies of `history` whose last read lacks a call, and counts that call twice. `None` if an outcome is unknown, because
/// that could explain either.
fn forgeries(history: &[Record]) -> Option<[Vec<Record>; 2]> {
    if unknown_outcomes(history) > 0 {
        return None;
    }
    let (last, earlier) = history.split_last()?;
    let Operation::Total([calls, sum]) = last.operation else {
        return None;
    };
    let amount = earlier.iter().rev().find_map(|record| match record.operation {
        Operation::Add { amount, .. } => Some(amount),
        _ => None,
    })?;
    let lost = [calls.checked_sub(1)?, sum.checked_sub(amount)?];
    let doubled = [calls + 1, sum + amount];
    Some([lost, doubled].map(|total| {
        let operation = Operation::Total(total);
        [earlier, &[Record { operation, ..*last }]].concat()
    }))
}

fn answered_additions(histories: &[Vec<Record>]) -> usize {
    let is_answered = |record: &&Record| matches!(record.operation, Operation::Add { total: Some(_), .. });
    histories.iter().flatten().filter(is_answered).count()
}

fn unknown_outcomes(history: &[Record]) -> usize {
    history
        .iter()
        .filter(|record| record.answered_us.is_none())
        .count()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
