//! Long polls: reads that wait for a change, for clients that cannot read server-sent events.
//!
//! Each poll begins with a linearizable read, so that a node that is cut off from the cluster fails the poll instead of
//! answering "no change". The watch on which the poll then waits is not enough for this. A watch needs seconds to
//! notice that the node is cut off, and a short poll times out before then.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rivven_cluster::{
    Consistency,
    keys::{KvEvent, KvUpdate, KvWatchError, WatchFrom},
};
use tokio::time::sleep;

use super::{
    Call, Rules, key_json,
    key_updates::KeyUpdates,
    listing,
    operation::operation,
    watch::{self, WatchedKeys},
};
use crate::{
    api::PolledChangesBody,
    error::{Answer, ApiError},
    pieces::Writer,
    query::time_limit,
};

/// Remedy that the error message gives if a poll asks for a compacted revision or a future revision.
const BEGIN_AGAIN: &str = "list the keys with GET /v1/kv, and continue after the revision of that listing";

/// Time for which a request waits for a change.
#[derive(Clone, Copy)]
pub(super) struct Wait(Duration);

impl Wait {
    /// Wait of the parameter `wait_ms`.
    pub(super) fn of(wait_ms: Option<u64>) -> Self {
        Self(time_limit(wait_ms, Duration::ZERO))
    }

    pub(super) const fn is_zero(self) -> bool {
        self.0.is_zero()
    }

    /// Waits for `change`, and returns `None` on timeout.
    ///
    /// The wait holds one of the permits with which the node limits its concurrent watches. If the node revokes that
    /// permit in favor of another caller, the wait ends early and also returns `None`.
    pub(super) async fn until<T>(
        self,
        call: &Call,
        change: impl Future<Output = Result<T, KvWatchError>>,
    ) -> Result<Option<T>, ApiError> {
        let permit = watch::acquire_permit(call)?;
        tokio::select! {
            biased;
            changed = change => changed.map(Some).map_err(|error| failed(&error)),
            () = sleep(self.0) => Ok(None),
            () = permit.revoked() => Ok(None),
        }
    }
}

operation! {
    /// Wait for changes of a key, or of the keys with a prefix (long poll).
    PollChanges {
        /// Key or prefix.
        keys: WatchedKeys,
        /// First revision of interest.
        from_revision: u64,
        /// Longest wait for a change. Default: 0; at most 60,000.
        wait_ms: Option<u64>,
    }
    GET "/v1/changes" -> PolledChangesBody;
    tag: Keys, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    respond: changes,
    rules: poll_rules
}

fn poll_rules(request: &PollChanges, rules: &mut Rules) -> Result<(), ApiError> {
    rules.polls(request.keys.range()?.start().to_owned(), request.wait_ms);
    Ok(())
}

/// Answers as soon as there are changes at or after `from_revision`.
async fn changes(request: PollChanges, call: Call) -> Answer {
    let from = request.from_revision;
    let kv = call.kv();
    let range = request.keys.range()?;
    let current = kv
        .range(&range, None, 0, Consistency::Linearizable)
        .await?
        .revision;
    if from > current.saturating_add(1) {
        return Err(watch::future_revision(current).with_remedy(BEGIN_AGAIN));
    }
    let mut watch = KeyUpdates::new(&call, range, WatchFrom::Revision(from))?;
    let wait = Wait::of(request.wait_ms);
    let events = Arc::new(match wait.until(&call, watch.next()).await? {
        Some(KvUpdate::Changes { events }) => events,
        _ => Vec::new(),
    });
    let next = watch.next_revision().unwrap_or(from);
    let memory = Arc::new(watch.into_memory());
    let write = async move |out| {
        let _memory = memory;
        write(out, events, next).await
    };
    listing::send(call.listings.clone(), call.caller(), write).await
}

/// Writes a [`PolledChangesBody`].
async fn write(mut out: Writer, events: Arc<Vec<KvEvent>>, next: u64) -> Result<Bytes, ApiError> {
    out.text(format_args!(r#"{{"next_revision":{next},"revisions":["#));
    let revisions: Vec<_> = events
        .chunk_by(|one, other| one.revision == other.revision)
        .collect();
    for (index, changes) in revisions.into_iter().enumerate() {
        out.text(if index > 0 { "," } else { "" });
        let revision = changes.first().map_or(0, |change| change.revision);
        key_json::changes(&mut out, revision, changes).await;
    }
    out.text("]}");
    Ok(out.finish())
}

fn failed(error: &KvWatchError) -> ApiError {
    watch::ended(error).with_remedy(match error {
        KvWatchError::Compacted { .. } => BEGIN_AGAIN,
        _ => "repeat the request at another node",
    })
}
