//! Watches of keys and of the status, as server-sent events (WHATWG HTML, section 9.2).

use std::{convert::Infallible, fmt::Display, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    Response, StatusCode,
    body::Frame,
    header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use rivven_cluster::{
    Cluster, Consistency, KeyRange, KvEvent, KvUpdate, KvWatch, KvWatchError, WatchFrom,
    identity::Principal,
    transport::{FairLimit, FairPermit, FairShare},
};
use serde::Serialize;
use tokio::time::sleep;

use super::{Api, Params, Prepared, Raw, cluster::status_body, respond, view};
use crate::{
    api::{ChangesBody, KeyBody, ListingBody, StatusBody},
    error::{Answer, ApiError, Body, ErrorBody},
    query::bad_parameter,
};

/// Maximum number of concurrent watches, which leaves connections for other requests. While all run, a caller with
/// fewer of them than another takes the place of the other's oldest.
pub const MAX_WATCHES: usize = 64;

const SHARE: FairShare = FairShare {
    permits: MAX_WATCHES,
    per_source: MAX_WATCHES,
    protected: Duration::from_secs(1),
};

/// Interval of keep-alive comments on an idle watch, which reveal a dead connection.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Minimum interval between two status events.
const STATUS_PAUSE: Duration = Duration::from_millis(100);

/// Limit of the watches of one node, by the name of the caller.
pub(crate) fn limit() -> FairLimit<String> {
    FairLimit::new(SHARE)
}

/// Header with the `id` of the last event that a client has seen. A browser sends it when it reconnects.
const LAST_EVENT_ID: &str = "last-event-id";

/// Watches keys from the revision after the header `Last-Event-ID` of a client that reconnects, else from the parameter
/// `from_revision`, which such a client repeats unchanged. Without both, sends a snapshot of the current keys first.
pub(crate) fn keys(params: &mut Params<'_>) -> Prepared<Raw> {
    let (prefix, named) = (
        params.query.take("prefix").unwrap_or_default(),
        params.query.take_number("from_revision")?,
    );
    let last_seen = params.headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let from_revision: Option<u64> = match last_seen {
        None => named,
        Some(id) => {
            let revision = id.to_str().ok().and_then(|id| id.parse::<u64>().ok());
            let revision = revision
                .ok_or_else(|| bad_parameter("the header Last-Event-ID is not the id of an event"))?;
            Some(revision.saturating_add(1))
        }
    };
    params.rules.keys = prefix.clone();
    respond(async move |api, _| {
        let permit = acquire_permit(&api)?;
        let from = match from_revision {
            None => WatchFrom::Current,
            Some(revision) => {
                if let Some(current) = never_reached(&api.cluster, revision).await? {
                    let end = event("end", Some(""), &future_revision(current));
                    return Ok(events(permit, stream::iter([end])));
                }
                WatchFrom::Revision(revision)
            }
        };
        let watch = api.cluster.kv().watch(KeyRange::prefix(prefix), from)?;
        // Nothing is read ahead: an event is created once the connection has taken the previous one.
        let texts = stream::unfold(Some(watch), |watch| async { Some(next(watch?).await) });
        Ok(events(permit, texts))
    })
}

/// Returns the current revision if this cluster has never reached the revision before `from`. The client has then
/// watched another cluster, and would wait without an error until this one has as many changes.
async fn never_reached(cluster: &Cluster, from: u64) -> Result<Option<u64>, ApiError> {
    let (everything, mut now) = (KeyRange::prefix(""), 0);
    // A node that lags asks the leader before it rejects the revision.
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let listing = cluster.kv().range(&everything, None, 0, consistency).await?;
        now = listing.revision;
        if from <= now.saturating_add(1) {
            return Ok(None);
        }
    }
    Ok(Some(now))
}

fn future_revision(current: u64) -> ErrorBody {
    ErrorBody {
        code: "future-revision".to_owned(),
        message: format!(
            "this cluster is at revision {current}, so the last seen revision belongs to another cluster"
        ),
        remedy: "begin a new watch".to_owned(),
    }
}

/// Shows the status, or follows it for a client that requests server-sent events.
pub(crate) fn status(params: &mut Params<'_>) -> Prepared<StatusBody> {
    let accepted = params.headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    if accepted.is_some_and(|accepted| accepted.contains("text/event-stream")) {
        return respond(async |api, _| serve_status(&api));
    }
    view(|cluster| status_body(cluster.status()))
}

/// Sends the current status of the node, then the latest status after each change.
fn serve_status(api: &Api) -> Answer {
    let (permit, active) = (acquire_permit(api)?, (api.cluster.watch(), Duration::ZERO));
    let texts = stream::unfold(Some(active), |active| async {
        let (mut watch, pause) = active?;
        // The indexes of a busy node change with every write.
        sleep(pause).await;
        let Ok(status) = tokio::time::timeout(KEEP_ALIVE, watch.next()).await else {
            return Some((":\n\n".into(), Some((watch, Duration::ZERO))));
        };
        let text = event("status", None::<u64>, &status_body(status?));
        Some((text, Some((watch, STATUS_PAUSE))))
    });
    Ok(events(permit, texts))
}

fn acquire_permit(api: &Api) -> Result<FairPermit, ApiError> {
    // All callers without a credential count as one.
    let caller = Principal::current().map_or_else(String::new, |caller| caller.name.clone());
    let permit = api.watches.try_acquire(caller).ok_or_else(|| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "too-many-watches",
            format!("this node serves {MAX_WATCHES} watches already"),
            "ask another node, or end a watch",
        )
    })?;
    // A caller does not replace its own watches.
    permit.set_idle(false);
    Ok(permit)
}

/// Response that streams `texts` until another caller takes the permit.
fn events(permit: FairPermit, texts: impl Stream<Item = String> + Send + 'static) -> Response<Body> {
    let texts = texts.take_until(async move { permit.revoked().await });
    let frames = texts.map(|text| Ok::<_, Infallible>(Frame::data(Bytes::from(text))));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Next text of a watch, and the watch unless it has ended.
async fn next(mut watch: KvWatch) -> (String, Option<KvWatch>) {
    let Ok(update) = tokio::time::timeout(KEEP_ALIVE, watch.next()).await else {
        return (keep_alive(watch.next_revision()), Some(watch));
    };
    match update {
        Ok(KvUpdate::Snapshot {
            revision,
            entries,
            last,
        }) => {
            let body = ListingBody {
                revision,
                entries: entries
                    .iter()
                    .map(|(key, entry)| KeyBody::new(key, entry))
                    .collect(),
                more: !last,
            };
            // Only the last part of a snapshot has an id, because a client cannot resume in the middle of it.
            let text = event("snapshot", last.then_some(revision), &body);
            (text, Some(watch))
        }
        Ok(KvUpdate::Changes { events }) => (changed(&events), Some(watch)),
        // Updates of unknown kinds are not sent to clients.
        Ok(_) => (":\n\n".into(), Some(watch)),
        Err(error) => {
            // A browser reconnects by itself. The empty id makes it forget the compacted revision, so that it starts
            // with the current keys (section 9.2.6).
            let id = matches!(error, KvWatchError::Compacted { .. }).then_some("");
            (event("end", id, &ended(&error)), None)
        }
    }
}

/// Keep-alive text of an idle watch. A client stores an id without data and dispatches no event for it (section
/// 9.2.6), so that it can resume from here even if many other keys have changed.
fn keep_alive(next: Option<u64>) -> String {
    let seen = next.and_then(|next| next.checked_sub(1));
    seen.map_or_else(|| ":\n\n".to_owned(), |seen| format!(":\nid: {seen}\n\n"))
}

/// One event per revision, because the changes of a revision take effect together.
fn changed(events: &[KvEvent]) -> String {
    ChangesBody::of(events)
        .map(|body| event("changes", Some(body.revision), &body))
        .collect()
}

fn ended(error: &KvWatchError) -> ErrorBody {
    let message = error.to_string();
    let (cause, remedy) = match error {
        KvWatchError::Lost { cause } => (
            cause.as_str(),
            "continue at another node, with the header Last-Event-ID",
        ),
        _ => message
            .split_once("; ")
            .unwrap_or((&message, "begin a new watch")),
    };
    ErrorBody {
        code: error.code().to_owned(),
        message: cause.to_owned(),
        remedy: remedy.to_owned(),
    }
}

/// Formats an event. JSON contains no line breaks, so one data line is enough.
fn event<T: Serialize>(name: &str, id: Option<impl Display>, body: &T) -> String {
    let id = id.map_or(String::new(), |id| format!("id: {id}\n"));
    // Serialization fails only for maps whose keys are not text, and no body has one.
    let data = serde_json::to_string(body).unwrap_or_default();
    format!("event: {name}\n{id}data: {data}\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_watch_says_how_far_it_is() {
        assert_eq!(
            keep_alive(None),
            ":\n\n",
            "a client cannot resume in the middle of a snapshot"
        );
        assert_eq!(keep_alive(Some(8)), ":\nid: 7\n\n");
    }
}
