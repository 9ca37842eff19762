//! Keys of the key-value store, and sessions.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderName, HeaderValue},
};
use rivven_cluster::{
    Cluster, Consistency, Kv, KvTxn, Swap,
    keys::{CompareTarget, Comparison, KeyRange, KvCompare, KvOp, KvOpResult, LeaseId, Lifetime, SessionId},
};

use super::{Params, Prepared, Raw, answer, errors, key_json, listing, respond};
use crate::{
    api::{APPLIED_INDEX_HEADER, ChangedBody, ListingBody, REVISION_HEADER, SessionBody},
    conditions::{Revisions, not_met, tag},
    error::{Answer, ApiError, BYTES, json, plain},
    pieces::Writer,
    query::{Query, bad_parameter},
};

/// Default number of keys in a listing.
pub(super) const DEFAULT_LIST: u16 = 100;
/// Maximum number of keys in a listing.
pub(super) const MAX_LIST: u16 = 1_000;
/// Maximum size of the keys and values in one listing: 4 MiB. A listing always has at least one entry.
const MAX_LIST_BYTES: usize = 4 << 20;
/// Default time limit of a write.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Default time after which an unused session expires.
const DEFAULT_SESSION_TTL_MS: u64 = 60_000;

/// Reads the parameters `consistency` and `revision`.
fn take_read(query: &mut Query) -> Result<(Consistency, Option<u64>), ApiError> {
    let levels = [
        ("linearizable", Consistency::Linearizable),
        ("lease", Consistency::Lease),
        ("stale", Consistency::Stale),
    ];
    let consistency = query.take_choice("consistency", &levels)?;
    Ok((
        consistency.unwrap_or(Consistency::Linearizable),
        query.take_number("revision")?,
    ))
}

pub(crate) fn get(params: &mut Params<'_>) -> Prepared<Raw> {
    let key = params.name()?;
    let (consistency, revision) = take_read(&mut params.query)?;
    params.rules.keys = key.clone();
    respond(async move |api, _| {
        let kv = api.cluster.kv();
        let (entry, applied) = match revision {
            None => {
                let found = kv.get_at(&key, consistency).await?;
                (found.value, Some(found.applied_index.unwrap_or(0)))
            }
            Some(_) => {
                let listing = kv.range(&KeyRange::key(key), revision, 1, consistency).await?;
                (listing.entries.into_iter().next().map(|(_, entry)| entry), None)
            }
        };
        let Some(entry) = entry else {
            return Err(ApiError::not_found(
                "key-not-found",
                "there is no such key",
                "write it first, or check its spelling and percent-encoding",
            ));
        };
        let mut response = plain(StatusCode::OK, BYTES, entry.value);
        tag(&mut response, entry.mod_revision, false);
        let numbers = [
            (REVISION_HEADER, Some(entry.mod_revision)),
            (APPLIED_INDEX_HEADER, applied),
        ];
        for (name, number) in numbers {
            if let Some(number) = number {
                let name = HeaderName::from_static(name);
                response.headers_mut().insert(name, HeaderValue::from(number));
            }
        }
        Ok(response)
    })
}

/// Lists keys with a prefix, up to the requested limit and [`MAX_LIST_BYTES`].
pub(crate) fn list(params: &mut Params<'_>) -> Prepared<ListingBody> {
    let query = &mut params.query;
    let limit = query.take_number("limit")?.unwrap_or(usize::from(DEFAULT_LIST));
    let limit = limit.min(MAX_LIST.into());
    let prefix = query.take("prefix").unwrap_or_default();
    params.rules.keys = prefix.clone();
    let range = match query.take("start_after") {
        Some(key) => range_after(&prefix, key),
        None => KeyRange::prefix(prefix),
    };
    let (consistency, revision) = take_read(query)?;
    respond(async move |api, _| {
        let kv = api.cluster.kv();
        let mut found = kv.range(&range, revision, limit, consistency).await?;
        let mut bytes = 0;
        let too_large = found.entries.iter().position(|(key, entry)| {
            bytes += key.len() + entry.value.len();
            bytes > MAX_LIST_BYTES
        });
        let fits = too_large.map_or(found.entries.len(), |first| first.max(1));
        let revision = found.revision;
        let more = found.more || fits < found.entries.len();
        found.entries.truncate(fits);
        let entries = Arc::new(found.entries);
        let write = async move |mut out: Writer| {
            key_json::listing(&mut out, revision, &entries, more).await;
            out.text('\n');
            Ok(out.finish())
        };
        let mut response = listing::send(api.listings.clone(), write).await?;
        tag(&mut response, revision, true);
        Ok(response)
    })
}

/// Range of the keys with `prefix` that come after `key`.
fn range_after(prefix: &str, key: String) -> KeyRange {
    let whole = KeyRange::prefix(prefix);
    // A key with a zero character appended is its direct successor.
    let start = prefix.to_owned().max(key + "\0");
    match whole.end() {
        Some(end) => KeyRange::from_to(start, end),
        None => KeyRange::starting_at(start),
    }
}

pub(crate) fn put(params: &mut Params<'_>) -> Prepared<ChangedBody, Raw> {
    let ttl_ms = params.query.take_number("ttl_ms")?;
    let lifetime = lifetime(params.query.take_number("lease")?, ttl_ms).map_err(bad_parameter)?;
    write(params, Some(lifetime))
}

pub(super) const fn lifetime(lease: Option<u64>, ttl_ms: Option<u64>) -> Result<Lifetime, &'static str> {
    match (lease, ttl_ms) {
        (None, None) => Ok(Lifetime::Unlimited),
        (Some(lease), None) => Ok(Lifetime::Lease(LeaseId(lease))),
        (None, Some(ttl_ms)) => Ok(Lifetime::Ttl(ttl_ms)),
        (Some(_), Some(_)) => Err("give only one of `lease` and `ttl_ms`"),
    }
}

pub(crate) fn delete(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    write(params, None)
}

/// Sets a key to the body of the request, for `lifetime`; deletes it if that is `None`.
fn write<Q: 'static>(params: &mut Params<'_>, lifetime: Option<Lifetime>) -> Prepared<ChangedBody, Q> {
    let key = params.name()?;
    let query = &mut params.query;
    let if_revision: Option<u64> = query.take_number("if_revision")?;
    let options = WriteOptions::take(query)?;
    params.rules.keys = key.clone();
    params.rules.changes_key = true;
    respond(async move |api, input| {
        let write = KeyWrite {
            kv: options.kv(&api.cluster),
            key,
            value: lifetime.map(|_| input.body),
            lifetime: lifetime.unwrap_or(Lifetime::Unlimited),
        };
        let revisions = match if_revision {
            Some(revision) => input.revisions.and(Revisions::only(revision)),
            None => input.revisions,
        };
        match revisions {
            Revisions::NoneOf(others) if others.is_empty() => write.always().await,
            Revisions::NoneOf(others) => write.unless_at(others).await,
            Revisions::OneOf(candidates) if options.session.is_some() && candidates.len() > 1 => {
                Err(ApiError::bad_request(
                    "bad-parameter",
                    "a write with `session` is one command, which compares with one tag",
                    "give one tag in If-Match",
                ))
            }
            Revisions::OneOf(candidates) => write.if_at(candidates).await,
        }
    })
}

/// Parameters `timeout_ms`, `session` and `seq` of a write.
#[derive(Clone, Copy)]
pub(super) struct WriteOptions {
    timeout: Duration,
    session: Option<(SessionId, u64)>,
}

impl WriteOptions {
    pub(super) fn take(query: &mut Query) -> Result<Self, ApiError> {
        let timeout = query.take_time("timeout_ms", DEFAULT_TIMEOUT)?;
        let session = match (query.take_number("session")?, query.take_number("seq")?) {
            (Some(session), Some(seq)) => Some((SessionId(session), seq)),
            (None, None) => None,
            _ => {
                return Err(ApiError::bad_request(
                    "bad-parameter",
                    "`session` and `seq` must be given together",
                    "give both, with a new `seq` for each write, or neither",
                ));
            }
        };
        Ok(Self { timeout, session })
    }

    /// Handle for one write with these options.
    pub(super) fn kv(self, cluster: &Cluster) -> Kv {
        let kv = cluster.kv().with_timeout(self.timeout);
        match self.session {
            Some((session, seq)) => kv.with_id(session, seq),
            None => kv,
        }
    }
}

struct KeyWrite {
    kv: Kv,
    key: String,
    /// New value; `None` to delete the key.
    value: Option<Bytes>,
    lifetime: Lifetime,
}

impl KeyWrite {
    async fn always(self) -> Answer {
        match self.value {
            Some(value) => {
                let written = self.kv.put_for(self.key, value, self.lifetime).await?;
                changed(written.revision, written.lease, true)
            }
            None => changed(self.kv.delete(self.key).await?, None, false),
        }
    }

    /// Changes the key if it is at one of `candidates`.
    async fn if_at(self, mut candidates: BTreeSet<u64>) -> Answer {
        let mut next = candidates.first().copied();
        let mut found = None;
        while let Some(expected) = next {
            // Revision 0 stands for a missing key: the first change has revision 1.
            let existing = Some(expected).filter(|expected| *expected > 0);
            let swap = self
                .kv
                .swap_for(&*self.key, existing, self.value.clone(), self.lifetime);
            let current = match swap.await? {
                Swap::Done { revision, lease } => return changed(revision, lease, self.value.is_some()),
                Swap::Conflict { current } => current.unwrap_or(0),
            };
            candidates.remove(&expected);
            next = candidates.get(&current).copied();
            found = Some(current);
        }
        Err(not_met(match found {
            Some(current) => format!("the key is at revision {current}, and nothing was changed"),
            None => "no revision meets the conditions, and nothing was changed".to_owned(),
        }))
    }

    /// Changes the key unless it is at one of `others`, in one transaction.
    async fn unless_at(self, others: BTreeSet<u64>) -> Answer {
        let key = self.key;
        let lifetime = self.lifetime;
        let is_put = self.value.is_some();
        let differs = |revision| {
            let target = CompareTarget::ModRevision(Comparison::NotEqual, revision);
            KvCompare::new(&key, target)
        };
        let txn = others.into_iter().map(differs).fold(KvTxn::new(), KvTxn::when);
        let txn = txn.then(match self.value {
            Some(value) => KvOp::Put { key, value, lifetime },
            None => KvOp::Delete { key },
        });
        let done = self.kv.txn(txn).await?;
        if !done.succeeded {
            return Err(not_met(
                "the key does not meet the conditions, and nothing was changed",
            ));
        }
        let lease = done.results.iter().find_map(|result| match result {
            KvOpResult::Written { lease, .. } => *lease,
            _ => None,
        });
        changed(done.revision, lease, is_put)
    }
}

/// A value is stored as it was sent, so the answer to a put has its entity tag (RFC 9110, section 9.3.4).
fn changed(revision: u64, lease: Option<LeaseId>, is_put: bool) -> Answer {
    let lease = lease.map(|lease| lease.0);
    let mut response = json(
        StatusCode::OK,
        &ChangedBody {
            revision,
            lease,
            notice: None,
        },
    );
    if is_put {
        tag(&mut response, revision, false);
    }
    Ok(response)
}

pub(crate) fn open_session(params: &mut Params<'_>) -> Prepared<SessionBody> {
    let ttl_ms = params.query.take_number("ttl_ms")?;
    let ttl = Duration::from_millis(ttl_ms.unwrap_or(DEFAULT_SESSION_TTL_MS));
    answer(async move |api| {
        let opened = api.cluster.kv().open_session(ttl).await;
        let session = opened.map_err(errors::session)?.0;
        Ok(SessionBody { session })
    })
}

pub(crate) fn renew_session(params: &mut Params<'_>) -> Prepared<SessionBody> {
    let session = params.id()?;
    answer(async move |api| {
        let renewed = api.cluster.kv().renew_session(SessionId(session)).await;
        renewed.map_err(errors::session)?;
        Ok(SessionBody { session })
    })
}

pub(crate) fn close_session(params: &mut Params<'_>) -> Prepared<SessionBody> {
    let session = params.id()?;
    answer(async move |api| {
        let closed = api.cluster.kv().close_session(SessionId(session)).await;
        closed.map_err(errors::session)?;
        Ok(SessionBody { session })
    })
}
