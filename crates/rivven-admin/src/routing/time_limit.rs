//! [`TimeLimit`]: how long a request may take, whatever its handler does.
//!
//! A client with a lease must hear from a failing node while it can still renew the lease at another one. So unless it
//! names a time itself, a request that needs a quorum ends once the node has lost the quorum. The node concludes that
//! only after a silence that outlasts an election, so an election delays requests and fails none.

use std::{future::pending, time::Duration};

use rivven_types::{ErrorClass, codes};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    error::{ApiError, EVENT_STREAM},
    handlers::operation::Route,
    query::{
        Query,
        field::{Description, Field as _},
        time_limit,
    },
};

/// Default time limit of the calls that a handler makes.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after the limit in which a handler may still answer. Its own error says more, such as that nothing was done.
const HANDLER_GRACE: Duration = Duration::from_millis(250);

/// Default wait for a missing quorum. A node that has just started needs a moment to find it.
const QUORUM_WAIT: Duration = Duration::from_secs(1);

/// Interval at which a request that has not begun looks for the quorum.
const FIND_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a running request checks the quorum. Thousands of long polls may do that.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Parameter that every operation takes.
const PARAMETER: &str = "timeout_ms";

/// Time limit of one request. It ends with the head of the answer, so it cuts off no stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimit {
    arrival: Instant,
    /// Parameter `timeout_ms`.
    requested: Option<Duration>,
    /// Parameter `wait_ms`.
    wait: Duration,
    needs_quorum: bool,
    is_read: bool,
}

impl TimeLimit {
    /// Takes the limit out of the `query` of a request for `route`. `follows` is true if it asks for events.
    pub(super) fn of(route: &Route, query: &mut Query, follows: bool) -> Result<Self, ApiError> {
        let timeout_ms = Option::<u64>::from_query(PARAMETER, query)?;
        // The operation refuses an invalid wait.
        let wait_ms = query.peek("wait_ms").and_then(|text| text.parse().ok());
        // A watch reports a lost quorum by its last event, and services have leaders of their own.
        let is_watch = follows || (route.media == Some(EVENT_STREAM) && !route.is_json);
        let uses_keys = route.permission.is_about_keys() && !route.cost.is_service();
        Ok(Self {
            arrival: Instant::now(),
            requested: timeout_ms.map(|_| time_limit(timeout_ms, DEFAULT_TIMEOUT)),
            wait: time_limit(wait_ms, Duration::ZERO),
            needs_quorum: uses_keys && !is_watch && query.peek("consistency") != Some("stale"),
            is_read: route.method == "GET",
        })
    }

    /// Adds the parameter to the `fields` of an operation.
    pub(super) fn describe(fields: &mut Description) {
        let text = "Longest wait for the answer, in addition to `wait_ms`. At most 60,000.";
        Option::<u64>::explain(PARAMETER, text, fields);
    }

    /// Time limit of each call that the handler makes.
    pub(crate) fn timeout(&self) -> Duration {
        self.requested.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Whether the request names no time limit.
    pub(crate) const fn is_default(&self) -> bool {
        self.requested.is_none()
    }

    /// Runs `work` within the limit. `no_quorum` gives the reason while the node has lost the quorum.
    pub(crate) async fn enforce<T>(
        &self,
        no_quorum: impl Fn() -> Option<String>,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        // Work that has not begun is certainly not done.
        while self.needs_quorum
            && let Some(cause) = no_quorum()
        {
            if self.arrival.elapsed() >= self.requested.unwrap_or(QUORUM_WAIT) {
                return Err(without_quorum(&cause));
            }
            sleep(FIND_INTERVAL).await;
        }
        tokio::select! {
            biased;
            done = work => done,
            error = self.exceeded(no_quorum) => Err(error),
        }
    }

    /// Waits until running work must be given up.
    async fn exceeded(&self, no_quorum: impl Fn() -> Option<String>) -> ApiError {
        if let Some(timeout) = self.requested {
            sleep_until(self.arrival + self.wait + timeout + HANDLER_GRACE).await;
            let cause = format!("the node has no answer after `timeout_ms`, which is {timeout:?}");
            return match self.is_read {
                true => ApiError::new(codes::DEADLINE, cause, "ask another node, or allow more time")
                    .of_class(ErrorClass::Unavailable),
                false => unknown_outcome(&cause),
            };
        }
        if !self.needs_quorum {
            return pending().await;
        }
        sleep_until(self.arrival + QUORUM_WAIT).await;
        loop {
            match no_quorum() {
                Some(cause) if self.is_read => return without_quorum(&cause),
                Some(cause) => return unknown_outcome(&format!("this node has lost the quorum: {cause}")),
                None => sleep(CHECK_INTERVAL).await,
            }
        }
    }
}

fn without_quorum(cause: &str) -> ApiError {
    ApiError::new(
        codes::NO_LEADER,
        format!("this node has no quorum: {cause}"),
        "repeat the request at another node. If none serves it, `rivven-node status` shows which voters are missing",
    )
}

fn unknown_outcome(cause: &str) -> ApiError {
    ApiError::new(
        codes::UNKNOWN_OUTCOME,
        format!("{cause}; the change may still take effect"),
        "repeat the request at another node if it is safe to repeat. Otherwise read first",
    )
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use hyper::HeaderMap;

    use super::*;

    const NEVER: Range<u128> = 0..0;
    const ALWAYS: Range<u128> = 0..u128::MAX;

    /// Outcome of `request`, whose work takes 8 s, on a node that lacks a quorum in the milliseconds `lost`.
    async fn outcome(request: &str, lost: Range<u128>) -> String {
        let (method, target) = request.split_once(' ').unwrap();
        let found = crate::routing::find(
            &method.parse().unwrap(),
            &target.parse().unwrap(),
            &HeaderMap::new(),
        );
        let limit = found.ok().unwrap().limit;
        let now = || limit.arrival.elapsed().as_millis();
        let work = async {
            sleep(Duration::from_secs(8)).await;
            Ok(())
        };
        let no_quorum = || lost.contains(&now()).then(|| "cut off".to_owned());
        let status = match limit.enforce(no_quorum, work).await {
            Ok(()) => "200".to_owned(),
            Err(error) => format!("{} {}", error.status().as_u16(), error.explanation.code),
        };
        format!("{status} after {} s", now() / 1_000)
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_with_its_time_or_with_the_quorum() {
        #[rustfmt::skip]
        let cases = [
            ("POST /v1/leases/7", NEVER, "200 after 8 s"),
            ("POST /v1/leases/7", ALWAYS, "503 no-leader after 1 s"),
            ("POST /v1/leases/7", 0..500, "200 after 8 s"),
            ("POST /v1/leases/7", 2_400..u128::MAX, "504 unknown-outcome after 2 s"),
            ("GET /v1/kv/a", 2_400..u128::MAX, "503 no-leader after 2 s"),
            ("POST /v1/locks/a?lease=7&wait_ms=60000", ALWAYS, "503 no-leader after 1 s"),
            ("GET /v1/kv/a?consistency=stale", ALWAYS, "200 after 8 s"),
            ("GET /v1/watch", ALWAYS, "200 after 8 s"),
            ("GET /v1/health", ALWAYS, "200 after 8 s"),
            ("PUT /v1/kv/a?timeout_ms=3000", ALWAYS, "503 no-leader after 3 s"),
            ("PUT /v1/kv/a?timeout_ms=20000", 0..4_000, "200 after 12 s"),
            ("GET /v1/health?timeout_ms=2000", NEVER, "503 deadline after 2 s"),
            ("POST /v1/gossip-keys?timeout_ms=2000", NEVER, "504 unknown-outcome after 2 s"),
            ("GET /v1/changes?from_revision=1&wait_ms=3000&timeout_ms=2000", NEVER, "503 deadline after 5 s"),
        ];
        for (request, lost, expected) in cases {
            assert_eq!(
                outcome(request, lost.clone()).await,
                expected,
                "{request} {lost:?}"
            );
        }
    }
}
