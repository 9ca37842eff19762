//! Pipelined replication: several append requests are in flight to a follower at a time.
//!
//! The follower syncs entries while further requests are in transit, so its disk and the network work in parallel.
//! Requests are sent in order on one stream of the connection. A request that is still processed before its
//! predecessor causes a conflict and is sent again. The size of a request follows the link. Only the oldest request has
//! a deadline, which starts with the previous answer, so a pipeline that makes progress never times out.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures_util::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, Fuse, FuturesOrdered, Peekable},
};
use openraft::{
    OptionalSend,
    base::BoxStream,
    errors::{NetworkError, RPCError},
    raft::{AppendEntriesRequest, StreamAppendError},
};

use tokio::time::{Instant, sleep_until, timeout};

use super::{
    append::{Append, Appended, bytes_of, fitting},
    link::{APPEND_TIMEOUT, Follower, SMALL_APPEND_BYTES, append_bytes, append_timeout},
    overlap::trim,
};
use crate::types::TypeConfig;

/// Maximum number of requests in flight to one follower. Each contains everything appended since the previous one, so a
/// few are enough even if the follower's disk is slow.
const DEPTH: usize = 8;

/// Time that a commit notice waits for entries to carry it. A notice costs as much as a request with entries, and
/// under load entries follow at once. A follower on which somebody waits gets the notice as soon as it has answered all
/// earlier requests, which the notice then cannot overtake.
const COMMIT_HOLD: Duration = Duration::from_millis(2);

/// Sends requests as they arrive and returns their results in the same order, up to the first failure. `follower`
/// returns the present estimates of the follower's link and disk. `awaits_commits` holds what its latest answer has said.
pub(super) fn stream_append<'s, S, F>(
    mut requests: S,
    send: F,
    follower: impl Fn() -> Follower + Send + Sync + 's,
    awaits_commits: &'s AtomicBool,
) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<TypeConfig>>>
where
    S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    F: Fn(Append) -> BoxFuture<'s, Appended> + Send + Sync + 's,
{
    async move {
        let Some(first) = requests.next().await else {
            return Ok(stream::empty().boxed());
        };
        let ask = |request| {
            let answer = timeout(append_timeout(follower(), 0), send(request));
            answer.map(|answer| answer.unwrap_or_else(|_| unanswered()))
        };
        Ok(match trim(first, ask).await {
            Ok(mut first) => {
                let mut requests = requests.peekable();
                if ends_at_first_answer(&mut requests) {
                    // The core sends the rest in its next stream.
                    drop(split(&mut first, append_bytes(follower().link)));
                }
                let requests = stream::iter([first]).chain(requests);
                AppendPipeline::new(requests, send, follower, awaits_commits)
                    .results()
                    .boxed()
            }
            Err(failed) => stream::iter([failed]).boxed(),
        })
    }
    .boxed()
}

/// Returns whether the core ends this stream of requests at its first answer, and ignores all later ones. It does so
/// with a *probe*, a single request that looks for the end of the follower's log.
fn ends_at_first_answer(further_requests: &mut Peekable<impl Stream + Unpin>) -> bool {
    matches!(Pin::new(further_requests).peek().now_or_never(), Some(None))
}

fn unanswered() -> Appended {
    Err(
        NetworkError::from_string("the follower did not answer in the time that its link and disk need")
            .into(),
    )
}

/// Requests in flight to one follower, and their results.
struct AppendPipeline<'s, R, F, L> {
    requests: Fuse<R>,
    send: F,
    follower: L,
    /// Whether somebody on the follower waits for commits.
    awaits_commits: &'s AtomicBool,
    /// Requests to send as soon as the pipeline has capacity.
    ready: VecDeque<Append>,
    /// Commit notice, and the time until which it waits for entries.
    held: Option<(Append, Instant)>,
    in_flight: FuturesOrdered<BoxFuture<'s, Appended>>,
    /// Size of each request in flight.
    sizes: VecDeque<usize>,
    /// Time since which the oldest request in flight is the next to be answered, and its time limit.
    awaited: (Instant, Duration),
    /// True once the first request has arrived.
    begun: bool,
    /// True once an earlier answer has confirmed the entries before the next one.
    matched: bool,
    /// True after a failure, which makes later results meaningless.
    failed: bool,
}

impl<'s, R, F, L> AppendPipeline<'s, R, F, L>
where
    R: Stream<Item = Append> + Unpin,
    F: FnMut(Append) -> BoxFuture<'s, Appended>,
    L: Fn() -> Follower,
{
    fn new(requests: R, send: F, follower: L, awaits_commits: &'s AtomicBool) -> Self {
        Self {
            requests: requests.fuse(),
            send,
            follower,
            awaits_commits,
            ready: VecDeque::new(),
            held: None,
            in_flight: FuturesOrdered::new(),
            sizes: VecDeque::new(),
            awaited: (Instant::now(), APPEND_TIMEOUT),
            begun: false,
            matched: false,
            failed: false,
        }
    }

    fn results(self) -> impl Stream<Item = Appended> {
        stream::unfold(self, |mut pipeline| async move {
            Some((pipeline.next().await?, pipeline))
        })
    }

    /// Next result to return; `None` after a failure, or once all requests were answered.
    async fn next(&mut self) -> Option<Appended> {
        while !self.failed {
            self.release_notice();
            self.send_ready();
            let room = self.in_flight.len() < DEPTH;
            let due = self.held.as_ref().map(|(_, until)| *until);
            let takes_request = room && !self.requests.is_done();
            tokio::select! {
                biased;
                Some(answer) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    if !matches!(answer, Ok(Ok(_))) {
                        self.failed = true;
                        return Some(self.map_conflict(answer));
                    }
                    self.matched = true;
                    self.sizes.pop_front();
                    self.awaited = (Instant::now(), APPEND_TIMEOUT);
                    return Some(answer);
                }
                request = self.requests.next(), if takes_request => {
                    if let Some(request) = request {
                        self.enqueue(request);
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if room && due.is_some() => {}
                () = sleep_until(self.awaited.0 + self.awaited.1), if !self.in_flight.is_empty() => {
                    if !self.extend_time_limit() {
                        self.failed = true;
                        return Some(unanswered());
                    }
                }
                else => return None,
            }
        }
        None
    }

    /// Sends ready requests while the pipeline has capacity, split to the size that the link has by then.
    fn send_ready(&mut self) {
        while self.in_flight.len() < DEPTH
            && let Some(mut request) = self.ready.pop_front()
        {
            if bytes_of(&request.entries) > SMALL_APPEND_BYTES
                && let Some(rest) = split(&mut request, append_bytes((self.follower)().link))
            {
                self.ready.push_front(rest);
            }
            if self.in_flight.is_empty() {
                self.awaited = (Instant::now(), APPEND_TIMEOUT);
            }
            self.sizes.push_back(bytes_of(&request.entries));
            self.in_flight.push_back((self.send)(request));
        }
    }

    /// Gives the oldest request the time that link and disk need for it, as measured by now. `false` if that has passed.
    fn extend_time_limit(&mut self) -> bool {
        let bytes = self.sizes.front().copied().unwrap_or(0);
        let (since, limit) = &mut self.awaited;
        *limit = append_timeout((self.follower)(), bytes);
        since.elapsed() < *limit
    }

    /// Turns the conflict of a request that overtook its predecessor into a network error, so that the core sends
    /// it again.
    ///
    /// From a conflict the core would conclude that the follower has lost entries.
    fn map_conflict(&self, answer: Appended) -> Appended {
        match answer {
            Ok(Err(StreamAppendError::Conflict(_))) if self.matched => {
                let cause = "the request was processed before its predecessor";
                Err(NetworkError::from_string(cause).into())
            }
            answer => answer,
        }
    }

    /// Queues a request. Commit notices are held, except for the first request, which finds out where the logs
    /// match.
    fn enqueue(&mut self, request: Append) {
        let notice = request.entries.is_empty();
        let held = self.held.take();
        if notice && self.begun {
            let until = held.map_or_else(|| Instant::now() + COMMIT_HOLD, |(_, until)| until);
            self.held = Some((request, until));
        } else {
            // The entries carry the newer commit index.
            self.ready.push_back(request);
        }
        self.begun = true;
    }

    /// Sends the held commit notice if the follower waits for it, if its time is up, or if no further requests can arrive.
    fn release_notice(&mut self) {
        let Some((_, until)) = &self.held else { return };
        let is_wanted = self.in_flight.is_empty() && self.awaits_commits.load(Ordering::Relaxed);
        let due = is_wanted || Instant::now() >= *until || self.requests.is_done();
        if due && let Some((notice, _)) = self.held.take() {
            self.ready.push_back(notice);
        }
    }
}

/// Cuts `request` to `limit` bytes, and returns a request with the entries behind them, if there are any.
fn split(request: &mut Append, limit: usize) -> Option<Append> {
    let fits = fitting(&request.entries, limit);
    (fits < request.entries.len()).then(|| AppendEntriesRequest {
        entries: request.entries.split_off(fits),
        prev_log_id: request.entries.last().map(|entry| entry.log_id),
        vote: request.vote,
        leader_commit: request.leader_commit,
    })
}

#[cfg(test)]
mod tests;
