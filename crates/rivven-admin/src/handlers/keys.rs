//! Keys of the key-value store, and sessions.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderName, HeaderValue},
};
use rivven_cluster::{
    Consistency, Kv, KvTxn, Swap, WriteError,
    keys::{CompareTarget, Comparison, KeyRange, KvCompare, KvOp, KvOpResult, LeaseId, Lifetime, SessionId},
};
use rivven_types::{ErrorClass, codes};

use super::{Call, Rules, key_json, listing, operation::operation, partitions::changed};
use crate::{
    api::{APPLIED_INDEX_HEADER, ChangedBody, ListingBody, REVISION_HEADER, SessionBody, schema::Raw},
    conditions::{Revisions, not_met, tag},
    error::{Answer, ApiError, BYTES, JSON, ok, plain},
    pieces::Writer,
    query::{bad_parameter, field::parameters},
};

/// Default number of keys in a listing.
pub(super) const DEFAULT_LIST: u16 = 100;
/// Maximum number of keys in a listing.
pub(super) const MAX_LIST: u16 = 1_000;
/// Maximum size of the keys and values in one listing: 4 MiB. A listing always has at least one entry.
pub(super) const MAX_LIST_BYTES: usize = 4 << 20;
/// Size of keys and values up to which a listing is written whole, in about a millisecond. Pieces cost a task, and a
/// change of threads for each.
const WHOLE_LIST_BYTES: usize = 512 << 10;
/// Usual size of the JSON of an entry without its key and value.
const ENTRY_BYTES: usize = 100;
/// Default time after which an unused session expires.
const DEFAULT_SESSION_TTL_MS: u64 = 60_000;

parameters! {
    /// Parameters of a read of keys.
    ReadOptions {
        /// Default: `linearizable`.
        consistency: Option<Consistency>,
        /// Earlier revision at which to read the keys.
        revision: Option<u64>,
    }
}

operation! {
    /// Read the value of a key.
    GetKey {
        /// The key.
        key: String,
        /// Consistency and revision.
        read: ReadOptions,
    }
    GET "/v1/kv/{*key}" -> Raw as BYTES;
    tag: Keys, needs: ReadKeys, cost: CORE_READ, audit: "key.read", etag: Revision;
    respond: get, rules: |request, rules| rules.keys.clone_from(&request.key)
}

async fn get(GetKey { key, read }: GetKey, call: Call) -> Answer {
    let consistency = read.consistency.unwrap_or(Consistency::Linearizable);
    let revision = read.revision;
    let kv = call.kv();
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
        return Err(ApiError::new(
            codes::KEY_NOT_FOUND,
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
}

operation! {
    /// List a page of the keys with a prefix, and their values.
    Keys {
        /// Maximum number of keys. Default: 100; at most 1,000.
        limit: Option<usize>,
        /// Prefix of the keys. Default: all keys.
        prefix: Option<String>,
        /// Last key of the previous page.
        start_after: Option<String>,
        /// Leave the values empty.
        keys_only: bool,
        /// Consistency and revision.
        read: ReadOptions,
    }
    GET "/v1/kv" -> ListingBody;
    tag: Keys, needs: ReadKeys, cost: CORE_READ, audit: "key.read", etag: Revision;
    respond: list, rules: |request, rules| rules.keys = request.prefix.clone().unwrap_or_default()
}

/// Lists keys with a prefix, up to the requested limit and [`MAX_LIST_BYTES`].
async fn list(request: Keys, call: Call) -> Answer {
    let limit = page_size(request.limit);
    let prefix = request.prefix.unwrap_or_default();
    let range = match request.start_after {
        Some(key) => range_after(&prefix, key),
        None => KeyRange::prefix(prefix),
    };
    let consistency = request.read.consistency.unwrap_or(Consistency::Linearizable);
    let revision = request.read.revision;
    let kv = call.kv();
    let mut found = match request.keys_only {
        true => kv.keys(&range, revision, limit, consistency).await?,
        false => kv.range(&range, revision, limit, consistency).await?,
    };
    let mut bytes = 0;
    let too_large = found.entries.iter().position(|(key, entry)| {
        bytes += key.len() + entry.value.len();
        bytes > MAX_LIST_BYTES
    });
    let fits = too_large.map_or(found.entries.len(), |first| first.max(1));
    let revision = found.revision;
    let more = found.more || fits < found.entries.len();
    found.entries.truncate(fits);
    let whole_bytes = bytes / 3 * 4 + (fits + 1) * ENTRY_BYTES;
    let entries = Arc::new(found.entries);
    let write = async move |mut out: Writer| {
        key_json::listing(&mut out, revision, &entries, more).await;
        out.text('\n');
        Ok::<_, ApiError>(out.finish())
    };
    let mut response = match bytes <= WHOLE_LIST_BYTES {
        true => plain(StatusCode::OK, JSON, write(Writer::whole(whole_bytes)).await?),
        false => listing::send(call.listings.clone(), call.caller(), write).await?,
    };
    tag(&mut response, revision, true);
    Ok(response)
}

/// Number of entries in a page for the parameter `limit`.
pub(super) fn page_size(limit: Option<usize>) -> usize {
    limit.unwrap_or(DEFAULT_LIST.into()).min(MAX_LIST.into())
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

operation! {
    /// Write a key, optionally with a condition or a lifetime.
    PutKey {
        /// The key.
        key: String,
        /// Delete the key after this time, unless it is written again.
        ttl_ms: Option<u64>,
        /// Delete the key when this lease ends.
        lease: Option<u64>,
        /// Keep the lease or the expiry that the key has.
        keep_lease: bool,
        /// Answer 412 unless the key is at this revision. With 0, the key must not exist.
        if_revision: Option<u64>,
        /// Session.
        options: WriteOptions,
        /// New value.
        value: Bytes,
    }
    PUT "/v1/kv/{*key}" -> ChangedBody;
    tag: Keys, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.put", etag: Revision;
    respond: put, rules: check_put
}

async fn put(request: PutKey, call: Call) -> Answer {
    let write = KeyWrite {
        kv: request.options.kv(&call),
        key: request.key,
        value: Some(request.value),
        lifetime: lifetime(request.lease, request.ttl_ms, request.keep_lease).map_err(bad_parameter)?,
    };
    write
        .run(call.revisions, request.if_revision, &request.options)
        .await
}

fn check_put(request: &PutKey, rules: &mut Rules) -> Result<(), ApiError> {
    rules.keys.clone_from(&request.key);
    lifetime(request.lease, request.ttl_ms, request.keep_lease).map_err(bad_parameter)?;
    request.options.check()
}

pub(super) const fn lifetime(
    lease: Option<u64>,
    ttl_ms: Option<u64>,
    keeps_lease: bool,
) -> Result<Lifetime, &'static str> {
    match (lease, ttl_ms, keeps_lease) {
        (None, None, false) => Ok(Lifetime::Unlimited),
        (Some(lease), None, false) => Ok(Lifetime::Lease(LeaseId(lease))),
        (None, Some(ttl_ms), false) => Ok(Lifetime::Ttl(ttl_ms)),
        (None, None, true) => Ok(Lifetime::Keep),
        _ => Err("give only one of `lease`, `ttl_ms` and `keep_lease`"),
    }
}

operation! {
    /// Delete a key, optionally with a condition.
    DeleteKey {
        /// The key.
        key: String,
        /// Answer 412 unless the key is at this revision. With 0, the key must not exist.
        if_revision: Option<u64>,
        /// Session.
        options: WriteOptions,
    }
    DELETE "/v1/kv/{*key}" -> ChangedBody;
    tag: Keys, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.delete", etag: Revision;
    respond: delete, rules: check_delete
}

async fn delete(request: DeleteKey, call: Call) -> Answer {
    let write = KeyWrite {
        kv: request.options.kv(&call),
        key: request.key,
        value: None,
        lifetime: Lifetime::Unlimited,
    };
    write
        .run(call.revisions, request.if_revision, &request.options)
        .await
}

fn check_delete(request: &DeleteKey, rules: &mut Rules) -> Result<(), ApiError> {
    rules.keys.clone_from(&request.key);
    request.options.check()
}

parameters! {
    /// Parameters of every write of keys or leases.
    WriteOptions {
        /// Session in which the write is applied only once.
        session: Option<u64>,
        /// Number of the write in its session.
        seq: Option<u64>,
    }
}

impl WriteOptions {
    pub(super) fn check(&self) -> Result<(), ApiError> {
        if self.session.is_some() == self.seq.is_some() {
            return Ok(());
        }
        Err(ApiError::new(
            codes::BAD_PARAMETER,
            "`session` and `seq` must be given together",
            "give both, with a new `seq` for each write, or neither",
        ))
    }

    /// Handle for one write with these options.
    pub(super) fn kv(&self, call: &Call) -> Kv {
        let kv = call.kv();
        match self.session.zip(self.seq) {
            Some((session, seq)) => kv.with_id(SessionId(session), seq),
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
    /// Changes the key if it meets the conditions of the headers and of the parameter `if_revision`.
    async fn run(self, revisions: Revisions, if_revision: Option<u64>, options: &WriteOptions) -> Answer {
        let revisions = match if_revision {
            Some(revision) => revisions.and(Revisions::only(revision)),
            None => revisions,
        };
        match revisions {
            Revisions::NoneOf(others) if others.is_empty() => self.always().await,
            Revisions::NoneOf(others) => self.unless_at(others).await,
            Revisions::OneOf(candidates) if options.session.is_some() && candidates.len() > 1 => {
                Err(ApiError::new(
                    codes::BAD_PARAMETER,
                    "a write with `session` is one command, which compares with one tag",
                    "give one tag in If-Match",
                ))
            }
            Revisions::OneOf(candidates) => self.if_at(candidates).await,
        }
    }

    async fn always(self) -> Answer {
        match self.value {
            Some(value) => {
                let written = self.kv.put_for(self.key, value, self.lifetime).await?;
                written_at(written.revision, written.lease)
            }
            None => {
                let removed = self.kv.remove(self.key).await?;
                deleted_at(removed.revision, removed.existed)
            }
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
                Swap::Done { revision, lease } if self.value.is_some() => return written_at(revision, lease),
                Swap::Done { revision, .. } => return deleted_at(revision, existing.is_some()),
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
        match done.results.first() {
            Some(KvOpResult::Deleted { deleted, .. }) => deleted_at(done.revision, *deleted > 0),
            Some(KvOpResult::Written { lease, .. }) => written_at(done.revision, *lease),
            _ => written_at(done.revision, None),
        }
    }
}

/// A value is stored as it was sent, so the answer to a put has its entity tag (RFC 9110, section 9.3.4).
fn written_at(revision: u64, lease: Option<LeaseId>) -> Answer {
    let mut response = ok(&ChangedBody {
        lease: lease.map(|lease| lease.0),
        ..changed(revision)
    })?;
    tag(&mut response, revision, false);
    Ok(response)
}

fn deleted_at(revision: u64, existed: bool) -> Answer {
    ok(&ChangedBody {
        deleted: Some(existed.into()),
        ..changed(revision)
    })
}

operation! {
    /// Open a session, in which a repeated write is applied once.
    OpenSession {
        /// Time after which the unused session expires. Default: 60,000.
        ttl_ms: Option<u64>,
    }
    POST "/v1/sessions" -> SessionBody;
    tag: Keys, needs: Sessions, cost: CORE_WRITE, audit: "session.open";
    answer: open_session
}

async fn open_session(OpenSession { ttl_ms }: OpenSession, call: Call) -> Result<SessionBody, ApiError> {
    let ttl = Duration::from_millis(ttl_ms.unwrap_or(DEFAULT_SESSION_TTL_MS));
    let opened = call.kv().open_session(ttl).await;
    let session = opened.map_err(session_error)?.0;
    Ok(SessionBody { session })
}

operation! {
    /// Keep an unused session from expiring.
    RenewSession {
        /// Id of the session.
        id: u64,
    }
    POST "/v1/sessions/{id}" -> SessionBody;
    tag: Keys, needs: Sessions, cost: CORE_WRITE, audit: "session.renew";
    answer: renew_session
}

async fn renew_session(request: RenewSession, call: Call) -> Result<SessionBody, ApiError> {
    let session = request.id;
    let renewed = call.kv().renew_session(SessionId(session)).await;
    renewed.map_err(session_error)?;
    Ok(SessionBody { session })
}

operation! {
    /// Close a session before it expires.
    CloseSession {
        /// Id of the session.
        id: u64,
    }
    DELETE "/v1/sessions/{id}" -> SessionBody;
    tag: Keys, needs: Sessions, cost: CORE_WRITE, audit: "session.close";
    answer: close_session
}

async fn close_session(request: CloseSession, call: Call) -> Result<SessionBody, ApiError> {
    let session = request.id;
    let closed = call.kv().close_session(SessionId(session)).await;
    closed.map_err(session_error)?;
    Ok(SessionBody { session })
}

/// Error of opening, renewing or closing a session. A session that has ended is not found. No write is lost: all three
/// can be repeated.
fn session_error(error: WriteError) -> ApiError {
    match error {
        WriteError::SessionLost { .. } => ApiError::new(
            codes::SESSION_LOST,
            "there is no such session: it has ended",
            "open a new one: POST /v1/sessions",
        )
        .of_class(ErrorClass::NotFound),
        error => error.into(),
    }
}
