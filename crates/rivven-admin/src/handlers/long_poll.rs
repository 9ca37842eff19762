//! Long polls: reads that wait for a change, for clients that cannot read server-sent events.
//!
//! Each poll begins with a linearizable read, so that a node that is cut off from the cluster fails the poll instead of
//! answering "no change". The watch on which the poll then waits is not enough for this. A watch needs seconds to
//! notice that the node is cut off, and a short poll times out before then.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::StatusCode;
use rivven_cluster::{
    Consistency,
    keys::{KeyRange, KvEvent, KvUpdate, KvWatchError, WatchFrom},
};
use tokio::time::sleep;

use super::{Api, Params, Prepared, key_json, key_updates::KeyUpdates, listing, respond, watch};
use crate::{
    api::PolledChangesBody,
    error::{ApiError, ErrorBody},
    pieces::Writer,
};

/// Remedy that the error message gives if a poll asks for a compacted revision or a future revision.
const BEGIN_AGAIN: &str = "list the keys with GET /v1/kv, and continue after the revision of that listing";

/// Time for which a request waits for a change.
#[derive(Clone, Copy)]
pub(super) struct Wait(Duration);

impl Wait {
    /// Takes the parameter `wait_ms`.
    pub(super) fn of(params: &mut Params<'_>) -> Result<Self, ApiError> {
        let time = params.query.take_time("wait_ms", Duration::ZERO)?;
        params.rules.waits = !time.is_zero();
        Ok(Self(time))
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
        api: &Api,
        change: impl Future<Output = Result<T, KvWatchError>>,
    ) -> Result<Option<T>, ApiError> {
        let permit = watch::acquire_permit(api)?;
        tokio::select! {
            biased;
            changed = change => changed.map(Some).map_err(|error| failed(&error)),
            () = sleep(self.0) => Ok(None),
            () = permit.revoked() => Ok(None),
        }
    }
}

/// Long poll for changes of keys. Answers as soon as there are changes at or after `from_revision`.
pub(crate) fn changes(params: &mut Params<'_>) -> Prepared<PolledChangesBody> {
    let prefix = params.query.take("prefix").unwrap_or_default();
    let from: u64 = params.query.require_number("from_revision")?;
    let wait = Wait::of(params)?;
    params.rules.keys = prefix.clone();
    respond(async move |api, _| {
        let kv = api.cluster.kv();
        let range = KeyRange::prefix(prefix);
        let current = kv
            .range(&range, None, 0, Consistency::Linearizable)
            .await?
            .revision;
        if from > current.saturating_add(1) {
            let ErrorBody { code, message, .. } = watch::future_revision(current);
            return Err(ApiError::new(StatusCode::NOT_FOUND, &code, message, BEGIN_AGAIN));
        }
        let mut watch = KeyUpdates::new(&api, range, WatchFrom::Revision(from))?;
        let events = Arc::new(match wait.until(&api, watch.next()).await? {
            Some(KvUpdate::Changes { events }) => events,
            _ => Vec::new(),
        });
        let next = watch.next_revision().unwrap_or(from);
        let memory = Arc::new(watch.into_memory());
        let write = async move |out| {
            let _memory = memory;
            write(out, events, next).await
        };
        listing::send(api.listings.clone(), write).await
    })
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
    let (status, remedy) = match error {
        KvWatchError::Compacted { .. } => (StatusCode::GONE, BEGIN_AGAIN),
        _ => (
            StatusCode::SERVICE_UNAVAILABLE,
            "repeat the request at another node",
        ),
    };
    ApiError::new(status, error.code(), watch::ended(error).message, remedy)
}
