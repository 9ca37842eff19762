//! [`Querier`]: sends the queries of a handle. On a node they go to its replica. In a client, those that begin together
//! share a call.
//!
//! A lone query is a call of its own, without a task. One that begins beside another waits until every caller that is ready
//! has run. So no query waits for the reply to another, and callers that were answered together ask together again.
//!
//! A shared call is one attempt, in which the node answers only quick queries. Each query that it leaves unanswered becomes
//! a call of its own, which is retried and gets that query's error.

use std::{
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_cluster::monitoring::TraceContext;
use rivven_types::internal::{Backoff, lock};
use tokio::{sync::oneshot, task::yield_now, time::Instant};

use super::{
    receipt::Receipt,
    route::{Route, Use},
    type_check::Half,
};
use crate::{
    error::StateError,
    wire::{Freshness, MAX_SHARED_QUERIES, Queries, Query, QueryBody, QueryMany, Read, Reading, Replied},
};

/// Size of the longest query that shares a call.
const MAX_SHARED_BYTES: usize = 1 << 10;

/// Times without shared calls, after one that has answered nothing. The node may be of release 0.1.5, or the queries may be
/// slow.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(30));

/// Whether the caller of a query needs the index of its reply. Otherwise the index may be 0.
#[derive(Clone, Copy)]
pub(super) enum Index {
    Needed,
    Ignored,
}

pub(super) struct Querier {
    route: Arc<Route>,
    /// Number of the queries of a client that wait for their reply.
    running: AtomicUsize,
    sharing: Mutex<Sharing>,
}

struct Sharing {
    /// Queries for the next shared calls. While there are any, one task is due to take them all.
    waiting: Vec<Waiting>,
    paused_until: Option<Instant>,
    pauses: Backoff,
}

struct Waiting {
    freshness: Freshness,
    query: Bytes,
    deadline: Instant,
    /// Dropping it makes the caller send the query alone.
    reply: oneshot::Sender<Receipt<Bytes>>,
}

/// Query that counts as running until this is dropped.
struct Running<'a>(&'a AtomicUsize);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Duty to take the waiting queries. If the runtime drops its task before, it drops them, so that no caller waits for ever.
struct Duty {
    querier: Arc<Querier>,
    is_done: bool,
}

impl Duty {
    fn take(&mut self) -> Vec<Waiting> {
        self.is_done = true;
        mem::take(&mut lock(&self.querier.sharing).waiting)
    }
}

impl Drop for Duty {
    fn drop(&mut self) {
        if !self.is_done {
            drop(self.take());
        }
    }
}

impl Querier {
    pub(super) const fn new(route: Arc<Route>) -> Self {
        let sharing = Sharing {
            waiting: Vec::new(),
            paused_until: None,
            pauses: PAUSES,
        };
        Self {
            route,
            running: AtomicUsize::new(0),
            sharing: Mutex::new(sharing),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.route.name
    }

    /// Returns the encoded reply to the encoded `query`.
    pub(super) async fn ask(
        self: &Arc<Self>,
        freshness: Freshness,
        query: Bytes,
        index: Index,
        deadline: Instant,
    ) -> Result<Receipt<Bytes>, StateError> {
        if let Some(replied) = self.route.query_own(freshness, &query, deadline).await {
            return replied;
        }
        let is_alone = self.running.fetch_add(1, Relaxed) == 0;
        let _running = Running(&self.running);
        if !is_alone
            && let Some(replied) = self.share(freshness, &query, deadline)
            && let Ok(receipt) = replied.await
        {
            return Ok(receipt);
        }
        let replied = Box::pin(self.send_alone(freshness, query, index, deadline)).await;
        replied.map_err(StateError::not_done)
    }

    async fn send_alone(
        &self,
        freshness: Freshness,
        query: Bytes,
        index: Index,
        deadline: Instant,
    ) -> Result<Receipt<Bytes>, StateError> {
        let route = &*self.route;
        let usage = Use::Typed(Half::Queries);
        match index {
            Index::Ignored => {
                let request = route.request(QueryBody { freshness, query });
                let called = route.call::<Query, _>(&request, usage, deadline, |_| ()).await?;
                Ok(Receipt {
                    index: 0,
                    answer: called.response,
                })
            }
            Index::Needed => {
                let request = route.request(Reading {
                    freshness,
                    query,
                    known: None,
                    may_wait: false,
                });
                let called = route.call::<Read, _>(&request, usage, deadline, |_| ()).await?;
                match called.response {
                    Replied::New { index, reply, .. } => Ok(Receipt { index, answer: reply }),
                    Replied::Unchanged => {
                        Err(StateError::unavailable(&route.name, "the node has sent no reply"))
                    }
                }
            }
        }
    }

    /// Queues `query` for the next shared call. Returns `None` if it needs a call of its own.
    fn share(
        self: &Arc<Self>,
        freshness: Freshness,
        query: &Bytes,
        deadline: Instant,
    ) -> Option<oneshot::Receiver<Receipt<Bytes>>> {
        // An index that the replica has not reached would hold up the other queries.
        let is_plain = !matches!(freshness, Freshness::AtLeast(_)) && query.len() <= MAX_SHARED_BYTES;
        if !is_plain || !self.route.is_checked_client(Half::Queries) || TraceContext::sampled().is_some() {
            return None;
        }
        let mut sharing = lock(&self.sharing);
        if sharing.paused_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let (reply, replied) = oneshot::channel();
        let is_first = sharing.waiting.is_empty();
        sharing.waiting.push(Waiting {
            freshness,
            query: query.clone(),
            deadline,
            reply,
        });
        drop(sharing);
        if is_first {
            let duty = Duty {
                querier: Arc::clone(self),
                is_done: false,
            };
            self.route.tasks().spawn(Self::send_waiting(duty));
        }
        Some(replied)
    }

    async fn send_waiting(mut duty: Duty) {
        yield_now().await;
        let mut waiting = duty.take();
        let mut calls = Vec::new();
        while let Some(freshness) = waiting.first().map(|first| first.freshness) {
            let alike = waiting.extract_if(.., |query| query.freshness == freshness);
            let queries = Vec::from_iter(alike.take(MAX_SHARED_QUERIES));
            calls.push(Box::pin(duty.querier.send_together(freshness, queries)));
        }
        join_all(calls).await;
    }

    async fn send_together(&self, freshness: Freshness, mut waiting: Vec<Waiting>) {
        // Each query keeps half of its time for a call of its own.
        let now = Instant::now();
        let earliest = waiting.iter().map(|query| query.deadline).min().unwrap_or(now);
        let deadline = now + earliest.saturating_duration_since(now) / 2;
        let queries = Vec::from_iter(waiting.iter().map(|waiting| waiting.query.clone()));
        let request = self
            .route
            .checked_request(Half::Queries, Queries { freshness, queries });
        let abandoned = async {
            for query in &mut waiting {
                query.reply.closed().await;
            }
        };
        let called = tokio::select! {
            biased;
            called = self.route.attempt::<QueryMany>(&request, deadline) => called,
            // The call would delay a shutdown of the client.
            () = abandoned => return,
        };
        let replies = called.ok().and_then(Result::ok).unwrap_or_default();
        self.note_result(replies.iter().any(Option::is_some));
        for (query, reply) in waiting.into_iter().zip(replies) {
            if let Some((index, answer)) = reply {
                // The caller may have stopped waiting.
                let _ = query.reply.send(Receipt { index, answer });
            }
        }
    }

    fn note_result(&self, has_replies: bool) {
        let now = Instant::now();
        let mut sharing = lock(&self.sharing);
        if has_replies {
            sharing.pauses.reset();
            sharing.paused_until = None;
        } else if sharing.paused_until.is_none_or(|until| until <= now) {
            let pause = sharing.pauses.advance();
            sharing.paused_until = Some(now + pause);
        }
    }
}
