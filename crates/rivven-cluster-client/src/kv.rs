//! [`Kv`]: the key-value map of the cluster.
#![allow(
    clippy::missing_errors_doc,
    reason = "`Kv` describes the errors of all its methods"
)]

mod backend;
mod call_numbers;
mod contender;
mod election;
mod guards;
mod held;
mod leases;
mod listing;
mod lock;
mod lock_error;
mod node;
mod once;
mod queue_keys;
mod queue_listing;
mod read_options;
mod renewal;
mod ttl;
mod watch;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
    transactions,
};
use rivven_kv::{KeyRange, KvCommand, KvEntry, KvLease, KvOpResult, KvResponse, KvTxn, LeaseId, Lifetime};
use rivven_raft_client::{Client, Consistency, ProposalId, ProposeOptions, Read, SessionId, WatchFrom};
use rivven_transport::identity::Rights;

use self::{
    backend::{Backend, local::Local, remote::Remote},
    call_numbers::CallNumbers,
    listing::Values,
    read_options::ReadOptions,
};
use crate::{ReadError, WriteError};

pub use rivven_kv::internal::{HolderLimit, Predecessor, Turn};
pub use rivven_raft_client::session::Submitter;

pub use self::guards::Guards;
pub use self::held::Held;
pub use self::held::Holder;
pub use self::listing::KvListing;
pub use self::node::KvNode;
pub(crate) use self::once::queue::{Change, WriteOptions};
pub use self::queue_keys::{QueueKeys, QueueKind, Woken, check_name};
pub use self::queue_listing::{LockContender, LockListing, LockState};
pub use self::watch::Updates;
pub use self::{
    election::{Election, ElectionGuard, ElectionLeader, ElectionWatch},
    lock::{Lock, LockGuard},
    lock_error::{LockError, LockLost},
    watch::KvWatch,
};

/// Replicated key-value map: linearizable, durable on a quorum. From `Cluster::kv` on a node, and
/// from [`Client::kv`](crate::Client::kv) elsewhere.
///
/// Its values are bytes. Most programs use [`Key`](crate::Key), whose values are typed and whose writes apply once.
///
/// Cheap to clone. Works on every node; writes are forwarded to the Raft leader.
///
/// Cancel safety: a write whose future is dropped may still take effect. A read has no effect.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// # use rivven_cluster::{Cluster, ClusterConfig};
/// # let dir = tempfile::tempdir()?;
/// # let cluster = Cluster::start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
/// # cluster.wait_ready(Duration::from_secs(30)).await?;
/// use rivven_cluster::{Consistency, keys::{KvCompare, KvOp, Lifetime}, KvTxn, Swap};
///
/// let kv = cluster.kv();
/// let revision = kv.put("color", "red").await?;
/// // Only if nobody has changed it since.
/// let swapped = kv.swap("color", Some(revision), Some("blue".into())).await?;
/// assert!(matches!(swapped, Swap::Done { .. }));
/// let entry = kv.get("color", Consistency::Linearizable).await?.ok_or("lost")?;
/// assert_eq!(entry.value, "blue");
///
/// // Several keys at once, and a key that ends after a minute.
/// let txn = KvTxn::new().when(KvCompare::absent("shape")).then(KvOp::put("shape", "round")).then(KvOp::delete("color"));
/// assert!(kv.txn(txn).await?.succeeded);
/// kv.put_for("session/7", "ann", Lifetime::Ttl(60_000)).await?;
/// # cluster.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Writes fail with [`WriteError`], whose [`outcome`](WriteError::outcome) tells whether the write may have happened.
/// Reads fail with [`ReadError`] if they could not be confirmed in time. Conflicts and failed comparisons are no
/// errors.
#[derive(Clone, Debug)]
pub struct Kv {
    backend: Arc<Backend>,
    timeout: Duration,
    id: Option<ProposalId>,
    /// Whether a write without an id is repeated until its outcome is known, and applied once.
    applies_once: bool,
    guards: Guards,
}

/// Result of setting a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvWritten {
    /// Revision of the change.
    pub revision: u64,
    /// Lease that the key is attached to, if any.
    pub lease: Option<LeaseId>,
}

/// Result of deleting a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvRemoved {
    /// Revision of the change, or the current one if the key did not exist.
    pub revision: u64,
    /// Whether the key existed.
    pub existed: bool,
}

/// Result of a conditional write. Both variants are definite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Swap {
    /// The expected revision matched, and the change was made.
    Done {
        /// Revision of the change.
        revision: u64,
        /// Lease that the key is attached to, if any.
        lease: Option<LeaseId>,
    },
    /// The expected revision did not match. Nothing was changed.
    Conflict {
        /// Current revision of the key; `None` if it does not exist.
        current: Option<u64>,
    },
}

/// Result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvCommitted {
    /// Revision of its changes, or the current one if it changed nothing.
    pub revision: u64,
    /// Whether every comparison held.
    pub succeeded: bool,
    /// Results of the executed operations, in order.
    pub results: Vec<KvOpResult>,
}

impl Guards {
    /// Keys of the local `node`, whose locks and elections these guards release.
    pub fn kv(&self, node: Weak<dyn KvNode>, timeout: Duration) -> Kv {
        let rights = Rights::MEMBER;
        Kv::by(Backend::Node(Local { node, rights }), self, timeout)
    }
}

impl Kv {
    pub(crate) fn remote(client: Client<ClusterState>, guards: &Guards, timeout: Duration) -> Self {
        Self::by(Backend::Client(Box::new(Remote { client })), guards, timeout)
    }

    fn by(backend: Backend, guards: &Guards, timeout: Duration) -> Self {
        let id = None;
        let guards = guards.clone();
        Self {
            backend: Arc::new(backend),
            timeout,
            id,
            applies_once: false,
            guards,
        }
    }

    /// Sets the timeout of every call. The default is ten seconds.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Handle that acts for a caller of this node, with the `rights` of its `Caller`. Requests then count against that
    /// caller's quotas, and leases and sessions belong to it. Check its grants on keys first.
    ///
    /// The handle of a client always has the rights of the client's certificate.
    #[must_use]
    pub fn on_behalf_of(&self, rights: Rights) -> Self {
        let mut kv = self.clone();
        if let Backend::Node(local) = &*self.backend {
            let node = Weak::clone(&local.node);
            kv.backend = Arc::new(Backend::Node(Local { node, rights }));
        }
        kv
    }

    /// Makes the next write idempotent: it is applied once, however often it is sent with this id.
    ///
    /// The session comes from [`Self::open_session`]; each write needs its own `seq`.
    #[must_use]
    pub const fn with_id(mut self, session: SessionId, seq: u64) -> Self {
        self.id = Some(ProposalId { session, seq });
        self
    }

    /// Sets `key` to `value`. Returns once it is durable on a quorum, with the revision of the change.
    pub async fn put(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<u64, WriteError> {
        let written = self.put_for(key, value, Lifetime::Unlimited).await?;
        Ok(written.revision)
    }

    /// Same as [`Self::put`], for a key with a limited `lifetime`.
    pub async fn put_for(
        &self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        lifetime: Lifetime,
    ) -> Result<KvWritten, WriteError> {
        match self.propose(KvCommand::put_for(key, value, lifetime)).await? {
            KvResponse::Written { revision, lease, .. } => Ok(KvWritten { revision, lease }),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Deletes `key`. Returns the revision of the change, or the current one if the key did not exist.
    pub async fn delete(&self, key: impl Into<String>) -> Result<u64, WriteError> {
        Ok(self.remove(key).await?.revision)
    }

    /// Same as [`Self::delete`], and says whether the key existed.
    pub async fn remove(&self, key: impl Into<String>) -> Result<KvRemoved, WriteError> {
        match self.propose(KvCommand::delete(key)).await? {
            KvResponse::Deleted { revision, previous } => Ok(KvRemoved {
                revision,
                existed: previous.is_some(),
            }),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Sets `key` to `value`, or deletes it if `value` is `None`, provided that its last change was at revision
    /// `expected`; `None` expects that the key does not exist.
    pub async fn swap(
        &self,
        key: impl Into<String>,
        expected: Option<u64>,
        value: Option<Bytes>,
    ) -> Result<Swap, WriteError> {
        self.swap_for(key, expected, value, Lifetime::Unlimited).await
    }

    /// Same as [`Self::swap`], for a key with a limited `lifetime`.
    pub async fn swap_for(
        &self,
        key: impl Into<String>,
        expected: Option<u64>,
        value: Option<Bytes>,
        lifetime: Lifetime,
    ) -> Result<Swap, WriteError> {
        let key = key.into();
        let command = KvCommand::Cas {
            key,
            expected,
            value,
            lifetime,
        };
        match self.propose(command).await? {
            KvResponse::Written { revision, lease, .. } => Ok(Swap::Done { revision, lease }),
            KvResponse::Deleted { revision, .. } => Ok(Swap::Done {
                revision,
                lease: None,
            }),
            KvResponse::Conflict { current } => Ok(Swap::Conflict { current }),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Executes a transaction atomically.
    ///
    /// Refused with `operations-out-of-range` if it has more conditions, or a branch has more operations, than the
    /// cluster's setting `transaction-operations` allows. The default is 128.
    pub async fn txn(&self, txn: KvTxn) -> Result<KvCommitted, WriteError> {
        let length = transactions::length(&txn);
        let explain = |error| match error {
            WriteError::Refused(refusal) => WriteError::Refused(transactions::explain(length, refusal)),
            other => other,
        };
        match self.propose(KvCommand::Txn(txn)).await.map_err(explain)? {
            KvResponse::Txn {
                revision,
                succeeded,
                results,
            } => Ok(KvCommitted {
                revision,
                succeeded,
                results,
            }),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Creates a lease that expires unless it is renewed within `ttl` of log time.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, WriteError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.leased(KvCommand::GrantLease { ttl_ms }).await
    }

    /// Renews a lease once, for its full time to live; see also [`Self::keep_alive`].
    /// Refused with `lease-not-found` if the lease has expired.
    pub async fn renew_lease(&self, lease: LeaseId) -> Result<(), WriteError> {
        self.leased(KvCommand::RenewLease { lease }).await.map(|_| ())
    }

    /// Revokes a lease and deletes its keys.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<(), WriteError> {
        match self.propose(KvCommand::RevokeLease { lease }).await? {
            KvResponse::DeletedRange { .. } => Ok(()),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Current state of a lease; `None` once it has ended. A client with few keys can read only its own leases.
    pub async fn lease(
        &self,
        lease: LeaseId,
        consistency: Consistency,
    ) -> Result<Option<KvLease>, ReadError> {
        self.backend.lease(lease, self.read_options(consistency)).await
    }

    /// Discards the history before `revision`. Returns the oldest readable revision.
    /// Refused with `future-revision` if the revision does not exist yet.
    pub async fn compact(&self, revision: u64) -> Result<u64, WriteError> {
        match self.propose(KvCommand::Compact { revision }).await? {
            KvResponse::Compacted { oldest } => Ok(oldest),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Opens a session for [`Self::with_id`]. It expires unless it is used within `ttl` of log time.
    pub async fn open_session(&self, ttl: Duration) -> Result<SessionId, WriteError> {
        let opened = self.submitter()?.open::<ClusterState>(ttl);
        Ok(opened.await?.id())
    }

    /// Renews a session for its full time to live, as every write in it does.
    /// Fails with [`WriteError::SessionLost`] if it has expired.
    pub async fn renew_session(&self, session: SessionId) -> Result<(), WriteError> {
        Ok(self.submitter()?.renew(session).await?)
    }

    /// Closes a session.
    pub async fn close_session(&self, session: SessionId) -> Result<(), WriteError> {
        Ok(self.submitter()?.close(session).await?)
    }

    /// Value of `key` with its revisions.
    pub async fn get(&self, key: &str, consistency: Consistency) -> Result<Option<KvEntry>, ReadError> {
        Ok(self.get_at(key, consistency).await?.value)
    }

    /// Same as [`Self::get`], with the applied log index of the node that answered.
    pub async fn get_at(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Read<Option<KvEntry>>, ReadError> {
        self.backend.get(key, self.read_options(consistency)).await
    }

    /// Up to `limit` keys that start with `prefix`, in order, with their values.
    pub async fn list(
        &self,
        prefix: &str,
        limit: usize,
        consistency: Consistency,
    ) -> Result<Vec<(String, KvEntry)>, ReadError> {
        let range = KeyRange::prefix(prefix);
        Ok(self.range(&range, None, limit, consistency).await?.entries)
    }

    /// Up to `limit` keys of `range`, at the current revision or at `revision`.
    /// Fails with [`ReadError::Revision`] for a revision that is compacted or in the future.
    pub async fn range(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<KvListing, ReadError> {
        self.pages(range, revision, limit, consistency, Values::Included)
            .await
    }

    /// Same as [`Self::range`], but does not fetch the values: that of each entry is empty.
    pub async fn keys(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<KvListing, ReadError> {
        self.pages(range, revision, limit, consistency, Values::Omitted)
            .await
    }

    async fn pages(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        consistency: Consistency,
        values: Values,
    ) -> Result<KvListing, ReadError> {
        let options = self.read_options(consistency);
        let mut listing = self.backend.page(range, revision, limit, values, options).await?;
        // Further pages are read at the same revision.
        while let Some((last, _)) = listing.entries.last()
            && listing.more
            && listing.entries.len() < limit
        {
            let rest = range.clone().after(last);
            let left = limit - listing.entries.len();
            let page = self
                .backend
                .page(&rest, Some(listing.revision), left, values, options)
                .await?;
            listing.entries.extend(page.entries);
            listing.more = page.more;
        }
        Ok(listing)
    }

    /// Like [`Self::range`], but a client makes one request, whose answer has about 2 MiB at most. So `more` may be
    /// true with fewer than `limit` keys.
    #[doc(hidden)]
    pub async fn page(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<KvListing, ReadError> {
        let options = self.read_options(consistency);
        self.backend
            .page(range, revision, limit, Values::Included, options)
            .await
    }

    /// Like [`Self::page`], with empty values.
    #[doc(hidden)]
    pub async fn page_of_keys(
        &self,
        range: &KeyRange,
        revision: Option<u64>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<KvListing, ReadError> {
        let options = self.read_options(consistency);
        self.backend
            .page(range, revision, limit, Values::Omitted, options)
            .await
    }

    /// Watches the keys of `range`: delivers changes as this node applies them. A client watches through one of the
    /// nodes.
    pub fn watch(&self, range: KeyRange, from: WatchFrom) -> Result<KvWatch, ReadError> {
        Ok(KvWatch::new(self.backend.watch(range, from, self.timeout)?))
    }

    /// Waits until the snapshot of a new watch would include every acknowledged write.
    pub(crate) async fn catch_up(&self) -> Result<(), ReadError> {
        self.backend
            .catch_up(self.read_options(Consistency::Linearizable))
            .await
    }

    /// Ids and mark of this process's calls of entities.
    pub(crate) fn call_numbers(&self) -> &CallNumbers {
        &self.guards.shared.call_numbers
    }

    /// Whether the shutdown of the node or client has reached its last steps.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.guards.is_shutting_down()
    }

    async fn leased(&self, command: KvCommand) -> Result<LeaseId, WriteError> {
        match self.propose(command).await? {
            KvResponse::Leased { lease, .. } => Ok(lease),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    async fn propose(&self, command: KvCommand) -> Result<KvResponse, WriteError> {
        let options = ProposeOptions {
            deadline: self.timeout,
            id: self.id,
        };
        let ttl_of_keys = ttl::of_keys(&command);
        let part_of_level_10 = command.part_of_level_10();
        // A renewal is harmless to repeat. Beside the opening of a session, it would wait behind other writes.
        let is_renewal = matches!(command, KvCommand::RenewLease { .. });
        let proposing: BoxFuture<'_, _> = match self.applies_once && self.id.is_none() && !is_renewal {
            true => Box::pin(self.propose_once(Op::Kv(command))),
            false => self.backend.propose(Op::Kv(command), options),
        };
        let proposed = proposing.await;
        match proposed.map_err(|error| ttl::explain(part_of_level_10, error))? {
            OpResponse::Kv(KvResponse::Refused(refusal)) => Err(WriteError::Refused(refusal)),
            OpResponse::Kv(response) => {
                if let Some(ttl) = ttl_of_keys.or_else(|| ttl::of_lease(&response)) {
                    self.backend.note_lease(ttl);
                }
                Ok(response)
            }
            other => Err(WriteError::unexpected(&other)),
        }
    }

    fn submitter(&self) -> Result<Submitter, WriteError> {
        self.backend.submitter(self.timeout)
    }

    const fn read_options(&self, consistency: Consistency) -> ReadOptions {
        ReadOptions {
            consistency,
            timeout: self.timeout,
        }
    }
}
