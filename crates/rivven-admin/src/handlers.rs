//! Handlers of the admin API, by topic. Each function reads the parameters of one endpoint, and returns what to run.

pub(crate) mod assignment_watch;
pub(crate) mod authorities;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod drain;
mod errors;
#[cfg(feature = "streams")]
pub(crate) mod groups;
mod key_json;
mod key_updates;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod long_poll;
mod map_memory;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod page;
mod paging;
pub(crate) mod partitions;
#[cfg(feature = "streams")]
mod producer_cache;
pub(crate) mod quotas;
#[cfg(feature = "streams")]
mod record_json;
#[cfg(feature = "streams")]
pub(crate) mod records;
pub(crate) mod snapshot;
#[cfg(feature = "states")]
pub(crate) mod state_json;
pub(crate) mod states;
pub(crate) mod tokens;
#[cfg(feature = "streams")]
pub(crate) mod topic_offsets;
pub(crate) mod txn;
pub(crate) mod watch;
#[cfg(feature = "streams")]
pub(crate) mod workers;

use std::{
    any::TypeId,
    future::Future,
    marker::PhantomData,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use hyper::{HeaderMap, StatusCode};
use rivven_cluster::{
    Cluster,
    identity::{Principal, Rights},
    transport::{
        FairLimit,
        admission::{Admission, Cost},
    },
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::Semaphore;

use crate::{
    MetricsRecorder,
    access::{check::AccessCheck, permission::Permission},
    conditions::Revisions,
    error::{Answer, ApiError, JSON, ok, plain},
    query::{Query, decode_text},
};

/// Node, settings and limits of the API.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) cluster: Cluster,
    pub(crate) access: AccessCheck,
    /// Memory budget and quotas, which the calls over QUIC share.
    pub(crate) admission: Admission,
    pub(crate) host_names: Vec<String>,
    pub(crate) metrics: Option<MetricsRecorder>,
    /// Permits for concurrent watches, by caller.
    pub(crate) watches: FairLimit<String>,
    /// Number of these permits.
    pub(crate) max_watches: usize,
    /// Further permits for watches of the status, by caller.
    pub(crate) status_watches: FairLimit<String>,
    /// Memory of the partition maps that watches are sending.
    pub(crate) watched_maps: map_memory::MapReservations,
    /// Permits for concurrent long listings, by caller.
    pub(crate) listings: FairLimit<String>,
    /// Permits for concurrent backups.
    pub(crate) backups: Arc<Semaphore>,
    /// True once the feature level is known to keep clients with few keys to their own leases.
    pub(crate) checks_lease_owners: AtomicBool,
    /// Producers by topic. Requests share them, because a partition remembers only so many.
    #[cfg(feature = "streams")]
    pub(crate) producers: producer_cache::ProducerCache,
    #[cfg(feature = "streams")]
    pub(crate) workers: workers::Workers,
    /// Returns the OpenAPI document.
    pub(crate) openapi: fn() -> Result<Bytes, String>,
}

/// Name of the caller of the current request. All callers without a credential count as one.
pub(crate) fn caller() -> String {
    Principal::current().map_or_else(String::new, |caller| caller.name.clone())
}

/// Parameters of a request, which its handler takes.
pub(crate) struct Params<'a> {
    /// Text of the path in place of its parameter, as it was sent. Empty if the path has none.
    pub(crate) argument: &'a str,
    pub(crate) query: Query,
    pub(crate) headers: &'a HeaderMap,
    /// Rights of the sender, for keys that only the handler knows.
    pub(crate) rights: Rights,
    /// Rules of the endpoint, which the handler adapts to the parameters.
    pub(crate) rules: Rules,
}

impl Params<'_> {
    /// Calls the handler of an endpoint that answers with `A` to the body `Q`.
    pub(crate) fn prepare<A, Q: 'static>(
        &mut self,
        handler: fn(&mut Params<'_>) -> Prepared<A, Q>,
    ) -> Result<Run, ApiError> {
        self.rules.takes_body = TypeId::of::<Q>() != TypeId::of::<()>();
        Ok(handler(self)?.run)
    }

    /// Entries of the audit log, for a request whose path does not name what it changes.
    fn record(&mut self) -> Record {
        self.rules.record.get_or_insert_default().clone()
    }

    /// Number in the path.
    fn id(&self) -> Result<u64, ApiError> {
        self.argument.parse().map_err(|_| ApiError::unknown_path())
    }

    /// Name or key in the path, decoded.
    fn name(&self) -> Result<String, ApiError> {
        decode_text(self.argument)
    }
}

/// Checks and steps that a request needs before it runs.
pub(crate) struct Rules {
    /// Permission that the request needs.
    pub(crate) needs: Permission,
    /// Memory and quota that the request takes.
    pub(crate) cost: Cost,
    /// Prefix of the keys that the request uses. Empty for all.
    pub(crate) keys: String,
    /// True if the request has a body.
    pub(crate) takes_body: bool,
    /// True if it changes a key, which may depend on the revision of the key.
    pub(crate) changes_key: bool,
    /// True if the answer depends only on the partition map of nodes, topics and settings, whose generation is then its
    /// version.
    pub(crate) shows_partition_map: bool,
    /// True if the request may wait for other clients, so that it counts as a watch.
    pub(crate) waits: bool,
    /// True if the answer depends on the header `Accept`.
    pub(crate) varies: bool,
    /// Entries of the audit log that replace the one of the endpoint.
    pub(crate) record: Option<Record>,
}

/// Action and object of each change of a request, as far as its handler knows them.
type Changes = Vec<(&'static str, String)>;

/// [`Changes`] that a handler sets, and that the audit log reads when the request ends.
#[derive(Clone, Default)]
pub(crate) struct Record(Arc<Mutex<Option<Changes>>>);

impl Record {
    fn set(&self, changes: Changes) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(changes);
    }

    pub(crate) fn take(&self) -> Option<Changes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Rules {
    pub(crate) const fn new(needs: Permission, cost: Cost) -> Self {
        Self {
            needs,
            cost,
            keys: String::new(),
            takes_body: false,
            changes_key: false,
            shows_partition_map: false,
            waits: false,
            varies: false,
            record: None,
        }
    }
}

/// Parts of a request that are read once its parameters and its token are checked.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) body: Bytes,
    /// Revisions at which a key may be changed.
    pub(crate) revisions: Revisions,
}

impl Input {
    fn json<T: DeserializeOwned + 'static>(&self) -> Result<T, ApiError> {
        // A parser may ignore a byte-order mark (RFC 8259, section 8.1).
        let body = self.body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&self.body);
        serde_json::from_slice(body).map_err(|error| errors::bad_json::<T>(&error))
    }
}

/// Stands for a body that is not JSON.
#[derive(Debug)]
pub enum Raw {}

/// Work of a valid request. It runs only if the sender has the permission.
pub(crate) type Run = Box<dyn FnOnce(Arc<Api>, Input) -> BoxFuture<'static, Answer> + Send>;

/// Result of a handler whose endpoint answers with the body `A` to a request with the body `Q`.
pub(crate) type Prepared<A, Q = ()> = Result<TypedRun<A, Q>, ApiError>;

/// [`Run`] with the types of its bodies, which the compiler compares with the declaration of the endpoint.
pub(crate) struct TypedRun<A, Q> {
    run: Run,
    bodies: PhantomData<fn(Q) -> A>,
}

/// Answers with the JSON body that `run` returns.
fn answer<A, F>(run: impl FnOnce(Arc<Api>) -> F + Send + 'static) -> Prepared<A>
where
    A: Serialize + 'static,
    F: Future<Output = Result<A, ApiError>> + Send + 'static,
{
    respond(move |api, _| run(api).map(|body| ok(&body?)))
}

/// Like [`answer`], for a request with a JSON body.
fn answer_to<A, Q, F>(run: impl FnOnce(Arc<Api>, Q) -> F + Send + 'static) -> Prepared<A, Q>
where
    A: Serialize + 'static,
    Q: DeserializeOwned + Send + 'static,
    F: Future<Output = Result<A, ApiError>> + Send + 'static,
{
    respond(move |api, input| async move {
        let body = input.json()?;
        let answer = run(api, body).await?;
        ok(&answer)
    })
}

/// Answers with a response that has headers of its own, or is not JSON. The compiler cannot check its type.
pub(crate) fn respond<A, Q, F>(run: impl FnOnce(Arc<Api>, Input) -> F + Send + 'static) -> Prepared<A, Q>
where
    F: Future<Output = Answer> + Send + 'static,
{
    Ok(TypedRun {
        run: Box::new(|api, input| Box::pin(run(api, input))),
        bodies: PhantomData,
    })
}

/// Answers with a part of the state of this node.
pub(crate) fn view<A: Serialize + 'static>(show: fn(&Cluster) -> A) -> Prepared<A> {
    respond(async move |api, _| ok(&show(&api.cluster)))
}

/// Answers with a part of the partition map.
pub(crate) fn map_view<A: Serialize + 'static>(
    params: &mut Params<'_>,
    show: fn(&Cluster) -> A,
) -> Prepared<A> {
    params.rules.shows_partition_map = true;
    view(show)
}

pub(crate) fn openapi(_: &mut Params<'_>) -> Prepared<Raw> {
    respond(async |api, _| match (api.openapi)() {
        Ok(document) => Ok(plain(StatusCode::OK, JSON, document)),
        Err(cause) => Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            cause,
            "report this",
        )),
    })
}
