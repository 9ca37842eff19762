//! Sends the queries of a client to the node that can answer them.

use std::time::Duration;

use crate::{
    Consistency, Read, ReadError,
    error::{leader_replaced, not_leader, read_error},
    wire::{Query, RelayQuery, WireQuery, WireQueryResponse, WireWait},
};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_kv::Refusal;
use rivven_transport_rpc::{CallCtx, CallError};
use tokio::time::Instant;

use super::{
    Inner,
    routes::{Need, Route},
    search::NoRoute,
    shared_reads::Sharing,
};
use crate::submit::{Attempt, may_retry};

/// Timeout of a stale read at a follower. After the timeout, the client sends the read to the leader.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(150);

/// Longest time for which a follower may delay a stale read to apply the entries that the read must see. This time is
/// part of `FOLLOWER_TIMEOUT`.
const CATCH_UP_MS: u32 = 50;

// Otherwise the client would give up on a follower that is still allowed to wait.
const _: () = assert!((CATCH_UP_MS as u128) < FOLLOWER_TIMEOUT.as_millis());

impl Inner {
    /// Sends a stale query to the follower that this client uses for stale reads. Returns `None` if the caller should
    /// send the query to the leader instead.
    pub(super) async fn query_follower(&self, body: &Bytes, within: Duration) -> Option<Read<Bytes>> {
        let now = Instant::now();
        let (leader, floor) = self.search.spread().plan(now)?;
        let node = self.search.follower_of(leader, now)?;
        let deadline = now + FOLLOWER_TIMEOUT.min(within / 2);
        let catch_up = WireWait {
            beyond: floor.checked_sub(1),
            at_most_ms: CATCH_UP_MS,
        };
        // Send the query without a wait first. Only if the follower is behind, send it again and let the follower wait
        // until it has caught up. A query that is allowed to wait is more expensive for the follower.
        for wait in [None, Some(catch_up)] {
            let query = WireQuery {
                consistency: Consistency::Stale,
                wait,
                body: body.clone(),
            };
            match self.reads.call(node, &query, deadline).await {
                Ok(WireQueryResponse::Answer {
                    applied_index: Some(index),
                    body,
                }) if index >= floor => {
                    self.search.spread().follower_answered(leader, index);
                    return Some(Read::new(body, Some(index)));
                }
                Ok(WireQueryResponse::Answer { .. }) => {}
                Ok(_) | Err(_) => break,
            }
        }
        self.search.spread().follower_failed(Instant::now());
        None
    }

    /// Sends a query to the leader, or to any member if the query allows a stale answer.
    ///
    /// `within` is the timeout. If the query lets the node wait before it answers (`query.wait`), that wait does not
    /// count towards the timeout.
    pub(super) fn query(
        &self,
        query: WireQuery,
        sharing: Sharing,
        within: Duration,
    ) -> BoxFuture<'_, Result<Read<Bytes>, ReadError>> {
        async move {
            let need = match (query.consistency, query.wait) {
                (Consistency::Linearizable | Consistency::Lease, _) => Need::Leader,
                (Consistency::Stale, Some(_)) => Need::Changes,
                (Consistency::Stale, None) => Need::Member,
            };
            let delay = Duration::from_millis(query.wait.map_or(0, |wait| wait.at_most_ms.into()));
            let mut deadline = Instant::now() + within;
            let latest = deadline + delay;
            let cause = loop {
                let route = match self.search.find(need, deadline).await {
                    Ok(route) => route,
                    Err(NoRoute::Late(cause)) => break cause,
                    Err(revoked) => return Err(refused(&revoked.into())),
                };
                let sent = Instant::now();
                let cause = match self
                    .query_at(route, &query, sharing, sent, deadline + delay)
                    .await
                {
                    Attempt::Ended(read) => return read,
                    Attempt::Retry(cause) => cause,
                };
                deadline = latest.min(deadline + sent.elapsed());
                if !may_retry(deadline).await {
                    break cause;
                }
            };
            Err(match self.search.abandonment() {
                Some(refusal) => read_error(refusal),
                None => ReadError::NoLeader {
                    waited: within,
                    cause,
                },
            })
        }
        .boxed()
    }

    async fn query_at(
        &self,
        route: Route,
        query: &WireQuery,
        sharing: Sharing,
        sent: Instant,
        deadline: Instant,
    ) -> Attempt<Result<Read<Bytes>, ReadError>> {
        let node = route.node;
        let ctx = CallCtx::until(deadline);
        let began = self.search.spread().begin(sent);
        // The rarer futures are boxed, so that the future of a read of a key is small.
        let call = async {
            match sharing {
                _ if route.is_relayed() => {
                    Box::pin(self.transport.call::<RelayQuery>(node, query, ctx)).await
                }
                Sharing::OwnCall => Box::pin(self.transport.call::<Query>(node, query, ctx)).await,
                Sharing::Shared => self.reads.call(node, query, deadline).await,
            }
        };
        let abandoned = async {
            if query.wait.is_some() {
                return Box::pin(self.search.lost(node)).await;
            }
            self.search.replaced(route).await;
            leader_replaced(node)
        };
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            cause = abandoned => return Attempt::Retry(cause),
        };
        let cause = match answer {
            Ok(WireQueryResponse::Answer { applied_index, body }) => {
                self.search.spread().answered(node, began, applied_index);
                if query.consistency != Consistency::Stale {
                    self.search.served(node, sent);
                }
                return Attempt::Ended(Ok(Read::new(body, applied_index)));
            }
            Ok(WireQueryResponse::Refused(refusal)) => {
                return Attempt::Ended(Err(ReadError::Refused(refusal)));
            }
            Ok(WireQueryResponse::NotLeader { leader }) => not_leader(node, leader),
            Ok(WireQueryResponse::Failed { cause }) => format!("node {node}: {cause}"),
            Err(error @ CallError::Revoked { .. }) => return Attempt::Ended(Err(refused(&error))),
            Err(error) => {
                self.search.call_failed(node, &error);
                return Attempt::Retry(error.to_string());
            }
        };
        self.search.failed(node, cause.clone());
        Attempt::Retry(cause)
    }
}

fn refused(error: &CallError) -> ReadError {
    ReadError::Refused(Refusal::new(error.code(), error.to_string()))
}
