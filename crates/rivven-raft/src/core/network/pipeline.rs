//! Pipelined replication: several append requests are in flight to a follower at a time.
//!
//! The follower syncs entries while further requests are in transit, so its disk and the network work in parallel.
//! Requests are sent in order on one stream of the connection. A request that is still processed before its
//! predecessor causes a conflict and is sent again. The size of a request follows the link. Only the oldest request has
//! a deadline, which starts with the previous answer, so a pipeline that makes progress never times out.

use std::{collections::VecDeque, pin::Pin, sync::atomic::Ordering, time::Duration};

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

use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::{
    append::{Append, Appended, bytes_of, fitting},
    demand::Demand,
    hold::Hold,
    link::{APPEND_TIMEOUT, Follower, SMALL_APPEND_BYTES, append_bytes, append_timeout},
    overlap::trim,
};
use crate::types::TypeConfig;

/// Maximum number of requests in flight to one follower. Each contains everything appended since the previous one, so a
/// few are enough even if the follower's disk is slow.
const DEPTH: usize = 8;

/// Sends requests as they arrive and returns their results in the same order, up to the first failure. `follower`
/// returns the present estimates of the follower's link and disk.
pub(super) fn stream_append<'s, S, F>(
    mut requests: S,
    send: F,
    follower: impl Fn() -> Follower + Send + Sync + 's,
    demand: &'s Demand,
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
                AppendPipeline::new(requests, send, follower, demand)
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
    demand: &'s Demand,
    /// Requests to send as soon as the pipeline has capacity.
    ready: VecDeque<Append>,
    hold: Hold,
    in_flight: FuturesOrdered<BoxFuture<'s, Appended>>,
    /// Record of each request in flight.
    sent: VecDeque<Sent>,
    /// Time since which the oldest request in flight is the next to be answered, and its time limit.
    awaited: (Instant, Duration),
    /// Fires no later than the next deadline. It is not moved to a later one, because most deadlines are never reached,
    /// and a new timer can wake another thread.
    timer: Pin<Box<Sleep>>,
    /// True once the first request has arrived.
    begun: bool,
    /// True once an earlier answer has confirmed the entries before the next one.
    matched: bool,
    /// True after a failure, which makes later results meaningless.
    failed: bool,
}

/// Record of a request in flight.
struct Sent {
    at: Instant,
    bytes: usize,
    /// Index of its last entry; `None` for a commit notice.
    last: Option<u64>,
}

impl<'s, R, F, L> AppendPipeline<'s, R, F, L>
where
    R: Stream<Item = Append> + Unpin,
    F: FnMut(Append) -> BoxFuture<'s, Appended>,
    L: Fn() -> Follower,
{
    fn new(requests: R, send: F, follower: L, demand: &'s Demand) -> Self {
        Self {
            requests: requests.fuse(),
            send,
            follower,
            demand,
            ready: VecDeque::new(),
            hold: Hold::default(),
            in_flight: FuturesOrdered::new(),
            sent: VecDeque::new(),
            awaited: (Instant::now(), APPEND_TIMEOUT),
            timer: Box::pin(sleep_until(Instant::now())),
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
            self.release_held();
            self.send_ready();
            let room = self.in_flight.len() < DEPTH;
            let has_deadline = self.set_timer();
            let takes_request = room && !self.requests.is_done();
            tokio::select! {
                biased;
                Some(answer) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    if !matches!(answer, Ok(Ok(_))) {
                        self.failed = true;
                        return Some(self.map_conflict(answer));
                    }
                    self.matched = true;
                    self.answered();
                    return Some(answer);
                }
                request = self.requests.next(), if takes_request => {
                    if let Some(request) = request {
                        self.enqueue(request);
                    }
                }
                () = self.demand.release.notified(), if self.hold.has_entries() => {
                    self.ready.extend(self.hold.take(Instant::now()));
                }
                () = &mut self.timer, if has_deadline => {
                    let is_late = self.answer_deadline().is_some_and(|deadline| deadline <= Instant::now());
                    if is_late && !self.extend_time_limit() {
                        self.failed = true;
                        return Some(unanswered());
                    }
                }
                else => return None,
            }
        }
        None
    }

    /// Records the success of the oldest request in flight.
    fn answered(&mut self) {
        let now = Instant::now();
        if let Some(sent) = self.sent.pop_front()
            && let Some(last) = sent.last
        {
            self.hold.stored(last, now - sent.at);
        }
        self.awaited = (now, APPEND_TIMEOUT);
    }

    /// Time by which the oldest request in flight must be answered.
    fn answer_deadline(&self) -> Option<Instant> {
        let (since, limit) = self.awaited;
        (!self.in_flight.is_empty()).then(|| since + limit)
    }

    /// Makes the timer fire by the next deadline. Returns `false` if there is none.
    fn set_timer(&mut self) -> bool {
        let Some(next) = self.hold.due().into_iter().chain(self.answer_deadline()).min() else {
            return false;
        };
        let set = self.timer.deadline();
        if next < set || set <= Instant::now() {
            self.timer.as_mut().reset(next);
        }
        true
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
            let now = Instant::now();
            if self.in_flight.is_empty() {
                self.awaited = (now, APPEND_TIMEOUT);
            }
            self.sent.push_back(Sent {
                at: now,
                bytes: bytes_of(&request.entries),
                last: request.entries.last().map(|entry| entry.log_id.index),
            });
            self.in_flight.push_back((self.send)(request));
        }
    }

    /// Gives the oldest request the time that link and disk need for it, as measured by now. `false` if that has passed.
    fn extend_time_limit(&mut self) -> bool {
        let bytes = self.sent.front().map_or(0, |sent| sent.bytes);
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

    /// Takes a request of the core. The first is never held, because it finds out where the logs match.
    fn enqueue(&mut self, request: Append) {
        let now = Instant::now();
        self.ready.extend(self.hold.push(request, now));
        if !self.begun {
            self.begun = true;
            self.ready.extend(self.hold.take(now));
        }
    }

    /// Sends the held request if the follower waits for it, if its time is up, or if no further requests can arrive.
    ///
    /// A follower that waits gets a commit notice once it has answered all earlier requests, which the notice then
    /// cannot overtake.
    fn release_held(&mut self) {
        let Some(due) = self.hold.due() else { return };
        let now = Instant::now();
        let is_wanted = self.demand.awaits_commits.load(Ordering::Relaxed)
            && (self.hold.has_entries() || self.in_flight.is_empty());
        if is_wanted || now >= due || self.requests.is_done() {
            self.ready.extend(self.hold.take(now));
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
