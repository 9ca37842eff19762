//! Serves queries and watches. A watch is a query that waits until its reply changes.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use rivven_types::codes;
use tokio::{
    task::coop::consume_budget,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    data::{QueryOutcome, Replica},
    readers::MAX_WAITING,
};
use crate::{
    error::StateError,
    machine::{Hashing, Reply},
    wire::{Freshness, MAX_REPLY_BYTES, MAX_SHARED_QUERIES, MAX_WAIT, Reading, Replied, Replies},
};

/// If a query has had no reply for this long, and queries are still waiting for a thread, the replica starts an extra
/// query thread.
const HURRY_AFTER: Duration = Duration::from_millis(20);

/// A watch repeats its query at once after the first change of the data, and then at most once per `WATCH_INTERVAL`.
///
/// If the query is slow, the interval grows to `WATCH_REST_FACTOR` times the query's duration. The query therefore runs
/// for at most a quarter of the time.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);
const WATCH_REST_FACTOR: u32 = 4;

/// A query that takes this long is slow: its watch rests before the first repeat too.
const WATCH_SLOW_QUERY: Duration = Duration::from_millis(1);

/// A watch stops waiting this long before its deadline, so that its last query has time to finish.
const WATCH_MARGIN: Duration = Duration::from_secs(1);

/// Size of the replies at which a shared call answers no further query.
const ENOUGH_REPLY_BYTES: usize = 256 << 10;

impl Replica {
    /// Answers a query. Returns the reply, and the index of the last command that the queried data includes.
    pub(crate) async fn query(
        self: &Arc<Self>,
        freshness: Freshness,
        query: Bytes,
        hashing: Hashing,
        deadline: Instant,
    ) -> Result<(u64, Reply), StateError> {
        let lowest = self.await_fresh(freshness, deadline).await?;
        self.query_from(lowest, query, hashing, deadline).await
    }

    /// Like [`Self::query`], for the node's own program. A quick query runs in the task of the caller.
    pub(crate) async fn query_own(
        self: &Arc<Self>,
        freshness: Freshness,
        query: &Bytes,
        deadline: Instant,
    ) -> Result<(u64, Reply), StateError> {
        // A loop of quick queries would otherwise never let another task run.
        consume_budget().await;
        let lowest = self.await_fresh(freshness, deadline).await?;
        match self.ask_at_once(query, lowest) {
            Some(outcome) => self.checked_reply(outcome),
            None => Box::pin(self.query_from(lowest, query.clone(), Hashing::Off, deadline)).await,
        }
    }

    /// The first `queries` of a shared call, with `None` for each that may be slow and would hold up the others.
    pub(crate) fn quick_ones(&self, queries: Vec<Bytes>) -> Vec<Option<Bytes>> {
        let first = queries.into_iter().take(MAX_SHARED_QUERIES);
        first
            .map(|query| self.quick.includes(&query).then_some(query))
            .collect()
    }

    /// Answers `queries` with one check of their freshness and one change of threads. One that fails gets no reply.
    pub(crate) async fn query_many(
        self: &Arc<Self>,
        freshness: Freshness,
        queries: Vec<Option<Bytes>>,
        deadline: Instant,
    ) -> Result<Replies, StateError> {
        let lowest = self.await_fresh(freshness, deadline).await?;
        let answer_all = move |replica: &Self| {
            let mut replies = Replies::with_capacity(queries.len());
            let mut bytes = 0;
            for query in queries {
                // An earlier query of this call may have shown that the kind is slow.
                let query = query.filter(|query| replica.quick.includes(query));
                let outcome = query.and_then(|query| replica.ask(&query, lowest, Hashing::Off));
                let replied = outcome.and_then(|outcome| replica.checked_reply(outcome).ok());
                bytes += replied.as_ref().map_or(0, |(_, reply)| reply.bytes.len());
                replies.push(replied.map(|(index, reply)| (index, Bytes::from(reply.bytes))));
                if bytes >= ENOUGH_REPLY_BYTES {
                    break;
                }
            }
            replies
        };
        self.on_query_thread(deadline, answer_all).await
    }

    /// Waits until the reply to a query differs from the reply that the caller already has, and returns the new reply.
    pub(crate) async fn read_changed(
        self: &Arc<Self>,
        reading: &Reading,
        deadline: Instant,
    ) -> Result<Replied, StateError> {
        let latest = deadline.checked_sub(WATCH_MARGIN).unwrap_or(deadline);
        let end = latest.min(Instant::now() + MAX_WAIT);
        let mut view = self.group.view.subscribe();
        let mut progress = self.local.progress.subscribe();
        let mut freshness = reading.freshness;
        let mut is_repeat = false;
        loop {
            let lowest = self.await_fresh(freshness, deadline).await?;
            progress.mark_unchanged();
            let began = Instant::now();
            let asked = self.query_from(lowest, reading.query.clone(), Hashing::On, deadline);
            let (index, reply) = asked.await?;
            if Some(reply.hash) != reading.known {
                return Ok(Replied::New {
                    index,
                    hash: reply.hash,
                    reply: reply.bytes.into(),
                });
            }
            // A waiting watch must not hold the memory of its reply.
            drop(reply);
            if !reading.may_wait {
                return Ok(Replied::Unchanged);
            }
            let took = began.elapsed();
            let rests = is_repeat || took >= WATCH_SLOW_QUERY;
            is_repeat = true;
            self.expect_commits();
            let change = async {
                if rests {
                    sleep_until(began + WATCH_INTERVAL.max(took * WATCH_REST_FACTOR)).await;
                }
                tokio::select! {
                    biased;
                    // The group's leader may have changed, so repeat the query with the freshness that the caller asked
                    // for. A node that has lost its leader then fails the watch, instead of reporting that nothing has
                    // changed.
                    _ = view.changed() => reading.freshness,
                    _ = progress.changed() => Freshness::AtLeast(index),
                }
            };
            match timeout_at(end, change).await {
                Ok(next) if Instant::now() < end => freshness = next,
                Ok(_) | Err(_) => return Ok(Replied::Unchanged),
            }
        }
    }

    /// Runs `query` on the replica's data. Fails unless the data includes the command with the index `lowest`.
    async fn query_from(
        self: &Arc<Self>,
        lowest: u64,
        query: Bytes,
        hashing: Hashing,
        deadline: Instant,
    ) -> Result<(u64, Reply), StateError> {
        let ask = move |replica: &Self| replica.ask(&query, lowest, hashing);
        let outcome = self.on_query_thread(deadline, ask).await?;
        self.checked_reply(outcome.ok_or_else(|| self.unavailable("this replica loads its data"))?)
    }

    /// Runs `work` on one of the threads that answer queries.
    async fn on_query_thread<T: Send + 'static>(
        self: &Arc<Self>,
        deadline: Instant,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, StateError> {
        let name = &self.local.name;
        let tasks = &self.local.node.tasks;
        let crowded = || format!("the fixed limit of {MAX_WAITING} queries waits; back off and repeat");
        let this = Arc::clone(self);
        let asked = self.readers.run(tasks, move || work(&this));
        let mut asked = pin!(asked.ok_or_else(|| StateError::new(codes::OVERLOADED, name, crowded()))?);
        let mut answer = timeout_at(deadline.min(Instant::now() + HURRY_AFTER), &mut asked).await;
        if answer.is_err() {
            self.readers.hurry(tasks);
            answer = timeout_at(deadline, asked).await;
        }
        let answer = answer.ok().and_then(Result::ok);
        answer.ok_or_else(|| self.unavailable("the program's methods have not returned in time"))
    }

    fn checked_reply(&self, QueryOutcome { index, reply }: QueryOutcome) -> Result<(u64, Reply), StateError> {
        let name = &self.local.name;
        let reply = reply.map_err(|failure| StateError::new(codes::QUERY_FAILED, name, failure))?;
        match reply.bytes.len() {
            size if size > MAX_REPLY_BYTES => {
                Err(StateError::too_large(name, "the reply", size, MAX_REPLY_BYTES))
            }
            _ => Ok((index, reply)),
        }
    }
}
