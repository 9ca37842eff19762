//! Watches of keys and of the status, as server-sent events (WHATWG HTML, section 9.2).

use std::{convert::Infallible, fmt::Display, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    HeaderMap, Response,
    body::Frame,
    header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use rivven_cluster::{
    Consistency, Kv,
    keys::{KeyRange, KvEvent, KvUpdate, KvWatchError, WatchFrom},
    transport::{FairLimit, FairPermit, FairShare},
};
use rivven_types::{Explain as _, codes};
use serde::Serialize;
use tokio::time::sleep;

use super::{
    Call, Rules, change_texts::ChangeTexts, cluster::status_body, key_json, key_updates::KeyUpdates,
    operation::operation,
};
use crate::{
    api::{ChangesBody, ListingBody, StatusBody, schema::Raw},
    error::{Answer, ApiError, Body, EVENT_STREAM, ErrorBody, JSON, ok},
    pieces::{Pieces, Step, Writer},
    query::{bad_parameter, field::parameters, require_text},
    server::MAX_WATCHES,
};

/// Maximum number of watches of the status, each of which is woken by every write.
pub(crate) const MAX_STATUS_WATCHES: usize = 64;

/// Interval of keep-alive comments on an idle watch, which reveal a dead connection.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Minimum interval between two status events.
const STATUS_PAUSE: Duration = Duration::from_millis(100);

/// Limit of `permits` watches of one node, by the name of the caller.
pub(crate) fn limit(permits: usize) -> FairLimit<String> {
    FairLimit::new(FairShare {
        permits,
        per_source: permits,
        protected: Duration::from_secs(1),
    })
}

/// Header with the `id` of the last event that a client has seen. A browser sends it when it reconnects.
const LAST_EVENT_ID: &str = "last-event-id";

parameters! {
    /// Keys of a watch or a long poll.
    WatchedKeys {
        /// Prefix of the keys. Default: all keys.
        prefix: Option<String>,
        /// Single key, in place of `prefix`.
        key: Option<String>,
    }
}

impl WatchedKeys {
    pub(super) fn range(&self) -> Result<KeyRange, ApiError> {
        match (&self.key, &self.prefix) {
            (Some(_), Some(_)) => Err(bad_parameter("give only one of `key` and `prefix`")),
            (Some(key), None) => require_text("key", key).map(|()| KeyRange::key(key.as_str())),
            (None, prefix) => Ok(KeyRange::prefix(prefix.as_deref().unwrap_or_default())),
        }
    }

    /// Requires the permission for the keys.
    pub(super) fn rules(&self, rules: &mut Rules) -> Result<(), ApiError> {
        self.range()?.start().clone_into(&mut rules.keys);
        Ok(())
    }
}

operation! {
    /// Follow a key, or the keys with a prefix, as server-sent events.
    Watch {
        /// Key or prefix.
        keys: WatchedKeys,
        /// First revision of interest. Default: a snapshot of the keys, and then their changes.
        from_revision: Option<u64>,
    }
    GET "/v1/watch" -> Raw as EVENT_STREAM[ListingBody, ChangesBody, ErrorBody];
    tag: Keys, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    respond: keys, rules: |request, rules| request.keys.rules(rules)
}

/// Watches keys from the revision after the header `Last-Event-ID` of a client that reconnects, else from the parameter
/// `from_revision`, which such a client repeats unchanged. Without both, sends a snapshot of the current keys first.
async fn keys(request: Watch, call: Call) -> Answer {
    let last_seen = call.headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let from_revision = match last_seen {
        None => request.from_revision,
        Some(id) => {
            let revision = id.to_str().ok().and_then(|id| id.parse::<u64>().ok());
            let revision = revision
                .ok_or_else(|| bad_parameter("the header Last-Event-ID is not the id of an event"))?;
            Some(revision.saturating_add(1))
        }
    };
    let permit = acquire_permit(&call)?;
    let from = match from_revision {
        None => WatchFrom::Current,
        Some(revision) => {
            if let Some(current) = never_reached(&call.kv(), revision).await? {
                let end = event("end", Some(""), &future_revision(current).body());
                return Ok(events(permit, stream::iter([end.into()])));
            }
            WatchFrom::Revision(revision)
        }
    };
    let watch = KeyUpdates::new(&call, request.keys.range()?, from)?;
    Ok(events(permit, in_pieces(watch, next_pieces)))
}

/// Pieces of the next text of a watch, and the watch unless it has ended.
pub(super) type NextText<W> = Pieces<(Bytes, Option<W>)>;

/// Texts of a watch, each of which `next` writes.
///
/// Nothing is read ahead: a piece is written once the connection has taken the previous one.
pub(super) fn in_pieces<W>(watch: W, next: fn(W) -> NextText<W>) -> impl Stream<Item = Bytes> {
    stream::unfold(Some(next(watch)), move |pieces| async move {
        let mut pieces = pieces?;
        Some(match pieces.next().await? {
            Step::Piece(piece) => (piece, Some(pieces)),
            Step::Done((last, watch)) => (last, watch.map(next)),
        })
    })
}

/// Whether the client requests server-sent events by name, and does not prefer JSON (RFC 9110, section 12.5.1).
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(ACCEPT).iter();
    let ranges = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','));
    let ranges: Vec<_> = ranges.map(str::to_ascii_lowercase).collect();
    let weight = |wanted: &str| {
        ranges.iter().find_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            (parts.next() == Some(wanted)).then(|| {
                let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
                weight.unwrap_or(1.0_f32)
            })
        })
    };
    let json = [JSON, "application/*", "*/*"].into_iter().find_map(weight);
    weight(EVENT_STREAM).is_some_and(|events| events > 0.0 && events >= json.unwrap_or(0.0))
}

/// Returns the current revision if this cluster has never reached the revision before `from`. The client has then
/// watched another cluster, and would wait without an error until this one has as many changes.
async fn never_reached(kv: &Kv, from: u64) -> Result<Option<u64>, ApiError> {
    let everything = KeyRange::prefix("");
    let mut now = 0;
    // A node that lags asks the leader before it rejects the revision.
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let listing = kv.range(&everything, None, 0, consistency).await?;
        now = listing.revision;
        if from <= now.saturating_add(1) {
            return Ok(None);
        }
    }
    Ok(Some(now))
}

pub(super) fn future_revision(current: u64) -> ApiError {
    ApiError::new(
        codes::FUTURE_REVISION,
        format!(
            "this cluster is at revision {current}, so the last seen revision belongs to another cluster"
        ),
        "begin a new watch",
    )
}

operation! {
    /// Read or follow the role, term and log indexes of the node.
    Status
    GET "/v1/status" -> StatusBody as EVENT_STREAM[StatusBody];
    tag: Monitoring, needs: View, cost: CORE_READ;
    respond: status
}

/// Shows the status, or follows it for a client that requests server-sent events.
async fn status(_: Status, call: Call) -> Answer {
    match call.follows {
        true => serve_status(&call),
        false => ok(&status_body(call.cluster.status())),
    }
}

/// Sends the current status of the node, then the latest status after each change.
fn serve_status(call: &Call) -> Answer {
    let of_status = acquire(&call.status_watches, call).ok_or_else(|| {
        too_many(
            format!("this node serves {MAX_STATUS_WATCHES} watches of its status already"),
            "end one, or poll GET /v1/status",
        )
    })?;
    let permit = acquire_permit(call)?;
    let active = (call.cluster.watch(), Duration::ZERO);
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
    let texts = texts.take_until(async move { of_status.revoked().await });
    Ok(events(permit, texts.map(|text: String| text.into())))
}

pub(super) fn acquire_permit(call: &Call) -> Result<FairPermit, ApiError> {
    acquire(&call.watches, call).ok_or_else(|| {
        let full = format!("this node serves {} watches already", call.max_watches);
        if call.max_watches == MAX_WATCHES {
            return too_many(full, "ask another node, or end a watch");
        }
        too_many(
            format!("{full}, as many as its limit of open files allows"),
            "ask another node, end a watch, or raise the limit (`ulimit -n`, `LimitNOFILE`) and restart the node",
        )
    })
}

fn acquire(limit: &FairLimit<String>, call: &Call) -> Option<FairPermit> {
    let permit = limit.try_acquire(call.caller())?;
    // A caller does not replace its own watches.
    permit.set_idle(false);
    Some(permit)
}

fn too_many(message: String, remedy: &str) -> ApiError {
    ApiError::new(codes::TOO_MANY_WATCHES, message, remedy)
}

/// Response that streams `pieces` until another caller takes the permit.
pub(super) fn events(
    permit: FairPermit,
    pieces: impl Stream<Item = Bytes> + Send + 'static,
) -> Response<Body> {
    let pieces = pieces.take_until(async move { permit.revoked().await });
    let frames = pieces.map(|piece| Ok::<_, Infallible>(Frame::data(piece)));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // By default, nginx holds an answer back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

fn next_pieces(mut watch: KeyUpdates) -> NextText<KeyUpdates> {
    Pieces::new(async move |mut out: Writer| {
        let continues = write_next(&mut out, &mut watch).await;
        // The last piece is never full, because a long wait may follow it.
        out.send_if_full().await;
        (out.finish(), continues.then_some(watch))
    })
}

/// Waits for the next text of a watch and writes it. Returns `false` if the watch has ended.
async fn write_next(out: &mut Writer, watch: &mut KeyUpdates) -> bool {
    let Ok(update) = tokio::time::timeout(KEEP_ALIVE, watch.next()).await else {
        out.text(keep_alive(watch.next_revision()));
        return true;
    };
    match update {
        Ok(KvUpdate::Snapshot {
            revision,
            entries,
            last,
        }) => {
            // Only the last part of a snapshot has an id, because a client cannot resume in the middle of it.
            out.text(event_head("snapshot", last.then_some(revision)));
            key_json::listing(out, revision, &entries, !last).await;
            out.text("\n\n");
        }
        Ok(KvUpdate::Changes { events }) => write_changes(out, &watch.texts, &watch.range, &events).await,
        // Updates of unknown kinds are not sent to clients.
        Ok(_) => out.text(":\n\n"),
        Err(error) => {
            // A browser reconnects by itself. The empty id makes it forget the compacted revision, so that it starts
            // with the current keys (section 9.2.6).
            let id = matches!(error, KvWatchError::Compacted { .. }).then_some("");
            out.text(event("end", id, &ended(&error).body()));
            return false;
        }
    }
    true
}

/// Keep-alive text of an idle watch. A client stores an id without data and dispatches no event for it (section
/// 9.2.6), so that it can resume from here even if many other keys have changed.
fn keep_alive(next: Option<u64>) -> String {
    let seen = next.and_then(|next| next.checked_sub(1));
    seen.map_or_else(|| ":\n\n".to_owned(), |seen| format!(":\nid: {seen}\n\n"))
}

/// One event per revision, because the changes of a revision take effect together.
async fn write_changes(out: &mut Writer, texts: &ChangeTexts, range: &KeyRange, mut events: &[KvEvent]) {
    while let Some(revision) = events.first().map(|event| event.revision) {
        let count = events
            .iter()
            .take_while(|event| event.revision == revision)
            .count();
        let (changes, later) = events.split_at(count);
        out.text(event_head("changes", Some(revision)));
        texts.write(out, range, revision, changes).await;
        out.text("\n\n");
        events = later;
    }
}

pub(super) fn ended(error: &KvWatchError) -> ApiError {
    match error {
        KvWatchError::Lost { cause } => ApiError::new(
            codes::WATCH_LOST,
            cause,
            "continue at another node, with the header Last-Event-ID",
        ),
        _ => error.explain().into(),
    }
}

/// Last event of a watch that begins with the current state, and so needs no position to continue.
pub(super) fn end_without_position(error: &KvWatchError) -> String {
    let end = ended(error).with_remedy("begin a new watch at another node");
    event("end", None::<u64>, &end.body())
}

/// Formats an event. JSON contains no line breaks, so one data line is enough.
pub(super) fn event<T: Serialize>(name: &str, id: Option<impl Display>, body: &T) -> String {
    // Serialization fails only for maps whose keys are not text, and no body has one.
    let data = serde_json::to_string(body).unwrap_or_default();
    format!("{}{data}\n\n", event_head(name, id))
}

/// Text of an event before its data.
fn event_head(name: &str, id: Option<impl Display>) -> String {
    let id = id.map_or(String::new(), |id| format!("id: {id}\n"));
    format!("event: {name}\n{id}data: ")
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
