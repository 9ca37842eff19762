//! Runs HTTP handlers under [admission](rivven_cluster::transport::admission) control. The cost of each request is
//! declared with its operation.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::{BodyExt as _, Full};
use hyper::{Response, body::Body as _, header::RETRY_AFTER, http::response};
use rivven_cluster::transport::admission::Cost;
use rivven_types::{ErrorClass, codes};
use tokio::time::Instant;

use crate::{
    conditions::{self, Conditions},
    error::{Answer, ApiError, Body},
    handlers::{
        Call,
        operation::{EntityTag, Route, Run},
    },
};

/// A request waits at most this long for its quota or for memory. This is shorter than the default timeout of
/// `rivven-node` commands.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(8);

/// End of that wait for a request with the time limit `timeout`.
pub(super) fn deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(ADMISSION_TIMEOUT)
}

/// Answers a GET or HEAD request.
pub(super) fn read<'a>(call: &'a Call, route: &Route, run: &'a Run) -> BoxFuture<'a, Answer> {
    let cost = route.cost;
    let shows_partition_map = route.etag == Some(EntityTag::PartitionMap) && !call.follows;
    let attempt = move || async move {
        // Read the version of the partition map before building the response, so that the version is never newer
        // than the response.
        let version = shows_partition_map.then(|| call.cluster.partitions().assignments().generation());
        let mut response = run(call.clone(), Bytes::new()).await?;
        if let Some(version) = version {
            conditions::tag(&mut response, version, true);
        }
        // A read ignores an invalid conditional header. At worst, the body is then sent unnecessarily.
        let conditions = Conditions::of(&call.headers).unwrap_or_default();
        Ok::<_, ApiError>(Rest::split(conditions.check(response)).await)
    };
    call.admission
        .serve(&call.rights, cost, 0, deadline(call.timeout), attempt)
        .map(move |parts| Rest::join(parts).map_err(|error| with_retry_after(call, cost, error)))
        .boxed()
}

/// Answers a request that may change something.
pub(super) fn write<'a>(call: &'a Call, cost: Cost, run: &'a Run, body: Bytes) -> BoxFuture<'a, Answer> {
    let len = body.len();
    let mut only = Some(body);
    let attempt = move || {
        let only = only.take();
        async move {
            let body = only.ok_or_else(declared_as_read)?;
            Ok::<_, ApiError>(Rest::split(run(call.clone(), body).await?).await)
        }
    };
    call.admission
        .serve(&call.rights, cost, len, deadline(call.timeout), attempt)
        .map(move |parts| Rest::join(parts).map_err(|error| with_retry_after(call, cost, error)))
        .boxed()
}

/// If `error` reports an exceeded rate limit, adds a `Retry-After` header to it. The wait can be long, because one
/// large request can use up the quota of many seconds.
fn with_retry_after(call: &Call, cost: Cost, error: ApiError) -> ApiError {
    if error.explanation.class != ErrorClass::Throttled {
        return error;
    }
    let wait = match call.admission.time_until_turn(&call.rights, cost) {
        // Two quotas can cause this error: the quota of admission control, and the separate quota that Raft keeps for
        // key-value requests. Admission control reports no wait, so ask the Raft quota. With 0 bytes, `charge_answer`
        // charges nothing, and only returns the time to wait.
        Duration::ZERO => call.cluster.charge_answer(call.rights.name(), 0),
        wait => wait,
    };
    error.with(RETRY_AFTER, (wait.as_secs() + 1).into())
}

fn declared_as_read() -> ApiError {
    let cause = "this operation changes something, but declares the cost of a read";
    ApiError::new(codes::INTERNAL, cause, "report this")
}

/// Everything in a response except its buffered body. A response is split into these two parts because only the
/// buffered body counts against the memory budget of admission control.
enum Rest {
    /// Head of a response with a complete body.
    Head(response::Parts),
    /// Whole response of a watch, a long listing or a backup. Such a body is streamed instead of buffered. A
    /// watch reserves memory for each update, and the others are limited by separate permits.
    Streamed(Response<Body>),
}

impl Rest {
    async fn split(response: Response<Body>) -> (Self, Bytes) {
        if response.body().size_hint().exact().is_none() {
            return (Self::Streamed(response), Bytes::new());
        }
        let (head, body) = response.into_parts();
        let Ok(body) = body.collect().await;
        (Self::Head(head), body.to_bytes())
    }

    fn join(parts: Result<(Self, Bytes), ApiError>) -> Answer {
        Ok(match parts? {
            (Self::Head(head), body) => Response::from_parts(head, Full::new(body).boxed_unsync()),
            (Self::Streamed(response), _) => response,
        })
    }
}
