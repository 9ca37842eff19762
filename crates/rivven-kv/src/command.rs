//! Commands and responses of the `KvStore`.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{KeyRange, Refusal};

/// Id of a lease. Keys attached to a lease are removed when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LeaseId(pub u64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Value of a key with its revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KvEntry {
    /// The value.
    pub value: Bytes,
    /// Revision that created the key. Later puts keep it; deleting the key resets it.
    pub create_revision: u64,
    /// Revision of the last put.
    pub mod_revision: u64,
    /// Number of revisions with a put since the key was created; 1 for a new key.
    pub version: u64,
    /// Lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// Lifetime of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Lifetime {
    /// The key stays until it is deleted.
    #[default]
    Unlimited,
    /// The key is removed with this lease, which must exist. A lease that [`Self::Ttl`] has created is accepted for
    /// its own key only, which then keeps its expiry.
    Lease(LeaseId),
    /// The key is removed after this many milliseconds of log time. It gets a lease of its own, which ends
    /// when the key is deleted or gets another lifetime. From [`MIN_LEASE_TTL_MS`](crate::MIN_LEASE_TTL_MS) to
    /// [`MAX_LEASE_TTL_MS`](crate::MAX_LEASE_TTL_MS).
    Ttl(u64),
    /// The key keeps its lease, and so its expiry. A key that does not exist gets none. A cluster needs feature level
    /// 10 for it.
    Keep,
}

/// Command that changes a [`KvStore`](crate::KvStore).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KvCommand {
    /// Sets `key` to `value`.
    Put {
        /// Key; not empty, at most [`MAX_KEY_BYTES`](crate::MAX_KEY_BYTES).
        key: String,
        /// Value of at most [`MAX_VALUE_BYTES`](crate::MAX_VALUE_BYTES).
        value: Bytes,
        /// Lifetime of the key.
        lifetime: Lifetime,
    },
    /// Deletes `key`.
    Delete {
        /// The key.
        key: String,
    },
    /// Compare-and-swap: puts or deletes `key` if it is at the expected revision; otherwise returns
    /// [`KvResponse::Conflict`].
    Cas {
        /// The key.
        key: String,
        /// Required [`KvEntry::mod_revision`]; `None` if the key must not exist.
        expected: Option<u64>,
        /// New value; `None` deletes the key.
        value: Option<Bytes>,
        /// Lifetime of the key with the new value.
        lifetime: Lifetime,
    },
    /// Deletes the first keys of a range, at most [`MAX_DELETED_KEYS`](crate::MAX_DELETED_KEYS). A cluster deletes only
    /// its [deletable parts](KeyRange::deletable_parts).
    DeleteRange {
        /// Keys to delete.
        range: KeyRange,
    },
    /// Conditional transaction: several operations in one revision.
    Txn(KvTxn),
    /// Creates a lease.
    GrantLease {
        /// Milliseconds of log time after which the lease expires unless renewed.
        ttl_ms: u64,
    },
    /// Restarts the time to live of a lease.
    RenewLease {
        /// The lease.
        lease: LeaseId,
    },
    /// Ends a lease and deletes its keys.
    RevokeLease {
        /// The lease.
        lease: LeaseId,
    },
    /// Drops the history before a revision, which can then no longer be read or watched from.
    Compact {
        /// Oldest revision that stays readable; at most the current one.
        revision: u64,
    },
}

/// Transaction: runs `then` if every comparison holds, otherwise `otherwise`.
///
/// The operations run in order and see the changes of earlier ones. If one is refused, for example because
/// its lease does not exist, nothing is changed.
///
/// ```
/// use rivven_kv::{KvCommand, KvCompare, KvOp, KvResponse, KvStore, KvTxn};
///
/// let mut store = KvStore::new();
/// let claim = KvTxn::new()
///     .when(KvCompare::absent("owner"))
///     .then(KvOp::put("owner", "me"))
///     .otherwise(KvOp::get("owner"));
/// let response = store.execute(KvCommand::Txn(claim));
/// assert!(matches!(response, KvResponse::Txn { succeeded: true, revision: 1, .. }));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KvTxn {
    /// Conditions. An empty list holds.
    pub compare: Vec<KvCompare>,
    /// Operations if all conditions hold.
    pub then: Vec<KvOp>,
    /// Operations if a condition does not hold.
    pub otherwise: Vec<KvOp>,
}

/// One condition of a [`KvTxn`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KvCompare {
    /// The key to compare, or the prefix for [`CompareTarget::KeyCount`].
    pub key: String,
    /// Property to compare, and the expected value.
    pub target: CompareTarget,
}

/// Property that a [`KvCompare`] tests. A missing key has version 0 and revisions 0; comparisons of its value
/// never hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CompareTarget {
    /// Whether the key exists.
    Exists(bool),
    /// The value, compared byte by byte.
    Value(Comparison, Bytes),
    /// [`KvEntry::version`].
    Version(Comparison, u64),
    /// [`KvEntry::mod_revision`].
    ModRevision(Comparison, u64),
    /// [`KvEntry::create_revision`].
    CreateRevision(Comparison, u64),
    /// Number of keys that begin with [`KvCompare::key`]. The numbers of one transaction add up to at most
    /// [`MAX_COUNTED_KEYS`](crate::MAX_COUNTED_KEYS). A cluster needs feature level 10 for it.
    KeyCount(Comparison, u32),
    /// Id of [`KvEntry::lease`]; 0 without a lease. A cluster needs feature level 10 for it.
    Lease(Comparison, u64),
}

/// Comparison of a key's property with a given value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// The property equals the given value.
    Equal,
    /// The property differs from the given value.
    NotEqual,
    /// The property is less than the given value.
    Less,
    /// The property is greater than the given value.
    Greater,
}

/// One operation of a [`KvTxn`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KvOp {
    /// Puts a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: Bytes,
        /// Lifetime of the key.
        lifetime: Lifetime,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: String,
    },
    /// Deletes the keys of a range. One command deletes at most [`MAX_DELETED_KEYS`](crate::MAX_DELETED_KEYS)
    /// by ranges. A cluster deletes only the [deletable parts](KeyRange::deletable_parts) of a range.
    DeleteRange {
        /// Keys to delete.
        range: KeyRange,
    },
    /// Reads keys in order. All reads of one transaction return at most
    /// [`MAX_TXN_READ_BYTES`](crate::MAX_TXN_READ_BYTES) together.
    Range {
        /// Keys to read.
        range: KeyRange,
        /// Maximum number of entries to return.
        limit: u32,
    },
}

/// Response to a [`KvCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KvResponse {
    /// The key was put.
    Written {
        /// Revision of the change.
        revision: u64,
        /// Previous [`KvEntry::mod_revision`], if the key existed.
        previous: Option<u64>,
        /// Lease of the key: the requested or kept one, or a new one for [`Lifetime::Ttl`].
        lease: Option<LeaseId>,
    },
    /// The key does not exist any more.
    Deleted {
        /// Revision of the change, or the current revision if the key did not exist.
        revision: u64,
        /// Previous [`KvEntry::mod_revision`], if the key existed.
        previous: Option<u64>,
    },
    /// The key is not at the expected revision. Nothing was changed.
    Conflict {
        /// Current [`KvEntry::mod_revision`]; `None` if the key does not exist.
        current: Option<u64>,
    },
    /// The keys of a range or of a revoked lease were deleted.
    DeletedRange {
        /// Revision of the change, or the current revision if there was no such key.
        revision: u64,
        /// Number of deleted keys.
        deleted: u32,
        /// Whether keys are left. Repeat the command to delete them.
        more: bool,
    },
    /// The transaction was applied.
    Txn {
        /// Revision of the changes, or the current revision if nothing changed.
        revision: u64,
        /// Whether all comparisons held.
        succeeded: bool,
        /// Results of the executed operations, in order.
        results: Vec<KvOpResult>,
    },
    /// The lease was created or renewed.
    Leased {
        /// The lease.
        lease: LeaseId,
        /// Time to live in milliseconds.
        ttl_ms: u64,
    },
    /// The history before `oldest` was dropped.
    Compacted {
        /// Oldest readable revision.
        oldest: u64,
    },
    /// The command exceeds a limit or is invalid in the current state. Nothing was changed.
    Refused(Refusal),
}

/// Response to one [`KvOp`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KvOpResult {
    /// The key was put.
    Written {
        /// Previous [`KvEntry::mod_revision`], if the key existed.
        previous: Option<u64>,
        /// Lease of the key.
        lease: Option<LeaseId>,
    },
    /// Keys were deleted.
    Deleted {
        /// Number of deleted keys.
        deleted: u32,
        /// Whether keys are left in the range.
        more: bool,
    },
    /// Entries read, sorted by key.
    Range {
        /// Keys and values.
        entries: Vec<(String, KvEntry)>,
        /// Whether entries are left, beyond the requested limit or the size limit of a response.
        more: bool,
    },
}

impl KvResponse {
    /// The response without its text for people, which releases may word differently; `None` if it has none.
    #[must_use]
    pub fn without_text(&self) -> Option<Self> {
        match self {
            Self::Refused(refusal) => Some(Self::Refused(refusal.without_text())),
            _ => None,
        }
    }

    /// Whether the command was refused, without any change.
    #[must_use]
    pub const fn is_refusal(&self) -> bool {
        match self {
            Self::Conflict { .. } | Self::Refused(_) => true,
            Self::Written { .. }
            | Self::Deleted { .. }
            | Self::DeletedRange { .. }
            | Self::Txn { .. }
            | Self::Leased { .. }
            | Self::Compacted { .. } => false,
        }
    }
}

impl KvCommand {
    /// Creates a put of a key without expiry.
    pub fn put(key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Self::put_for(key, value, Lifetime::Unlimited)
    }

    /// Creates a put with a lifetime.
    pub fn put_for(key: impl Into<String>, value: impl Into<Bytes>, lifetime: Lifetime) -> Self {
        let key = key.into();
        let value = value.into();
        Self::Put { key, value, lifetime }
    }

    /// Creates a delete.
    pub fn delete(key: impl Into<String>) -> Self {
        Self::Delete { key: key.into() }
    }

    /// Creates a compare-and-swap. See [`KvCommand::Cas`].
    pub fn cas(key: impl Into<String>, expected: Option<u64>, value: Option<Bytes>) -> Self {
        Self::Cas {
            key: key.into(),
            expected,
            value,
            lifetime: Lifetime::Unlimited,
        }
    }

    /// Iterates over all lifetimes that the command names, in both branches of a transaction.
    pub fn lifetimes(&self) -> impl Iterator<Item = Lifetime> {
        let (single, txn) = match self {
            Self::Put { lifetime, .. } | Self::Cas { lifetime, .. } => (Some(*lifetime), None),
            Self::Txn(txn) => (None, Some(txn)),
            Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::GrantLease { .. }
            | Self::RenewLease { .. }
            | Self::RevokeLease { .. }
            | Self::Compact { .. } => (None, None),
        };
        let ops = txn
            .into_iter()
            .flat_map(|txn| txn.then.iter().chain(&txn.otherwise));
        let of_ops = ops.filter_map(KvOp::as_put).map(|(_, lifetime)| lifetime);
        single.into_iter().chain(of_ops)
    }

    /// Part of the command that release 0.1.5 cannot decode, in words for people. A cluster needs feature level 10 for it.
    #[must_use]
    #[doc(hidden)]
    pub fn part_of_level_10(&self) -> Option<&'static str> {
        if self.lifetimes().any(|lifetime| lifetime == Lifetime::Keep) {
            return Some("keeping the expiry of a key");
        }
        let Self::Txn(txn) = self else { return None };
        txn.compare.iter().find_map(|compare| match compare.target {
            CompareTarget::KeyCount(..) => Some("a condition on a prefix"),
            CompareTarget::Lease(..) => Some("a condition on a lease"),
            CompareTarget::Exists(_)
            | CompareTarget::Value(..)
            | CompareTarget::Version(..)
            | CompareTarget::ModRevision(..)
            | CompareTarget::CreateRevision(..) => None,
        })
    }
}

impl KvOp {
    /// Creates a put of a key without expiry.
    pub fn put(key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        let key = key.into();
        let value = value.into();
        let lifetime = Lifetime::Unlimited;
        Self::Put { key, value, lifetime }
    }

    /// Creates a delete.
    pub fn delete(key: impl Into<String>) -> Self {
        Self::Delete { key: key.into() }
    }

    /// Creates a read of one key.
    pub fn get(key: impl Into<String>) -> Self {
        let range = KeyRange::key(key);
        Self::Range { range, limit: 1 }
    }

    /// Key and lifetime of a put.
    pub(super) fn as_put(&self) -> Option<(&str, Lifetime)> {
        match self {
            Self::Put { key, lifetime, .. } => Some((key, *lifetime)),
            Self::Delete { .. } | Self::DeleteRange { .. } | Self::Range { .. } => None,
        }
    }
}

impl KvCompare {
    /// Creates a condition.
    pub fn new(key: impl Into<String>, target: CompareTarget) -> Self {
        let key = key.into();
        Self { key, target }
    }

    /// Requires that the key exists.
    pub fn exists(key: impl Into<String>) -> Self {
        Self::new(key, CompareTarget::Exists(true))
    }

    /// Requires that the key does not exist.
    pub fn absent(key: impl Into<String>) -> Self {
        Self::new(key, CompareTarget::Exists(false))
    }

    /// Requires this value.
    pub fn value(key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Self::new(key, CompareTarget::Value(Comparison::Equal, value.into()))
    }

    /// Requires that the key was last put at this revision.
    pub fn mod_revision(key: impl Into<String>, revision: u64) -> Self {
        Self::new(key, CompareTarget::ModRevision(Comparison::Equal, revision))
    }

    /// Requires that the key is attached to this lease.
    pub fn lease(key: impl Into<String>, lease: LeaseId) -> Self {
        Self::new(key, CompareTarget::Lease(Comparison::Equal, lease.0))
    }

    /// Requires that no key begins with `prefix`.
    pub fn prefix_empty(prefix: impl Into<String>) -> Self {
        Self::new(prefix, CompareTarget::KeyCount(Comparison::Equal, 0))
    }

    /// Requires that a key begins with `prefix`.
    pub fn prefix_not_empty(prefix: impl Into<String>) -> Self {
        Self::new(prefix, CompareTarget::KeyCount(Comparison::Greater, 0))
    }

    /// Keys that the condition reads.
    #[must_use]
    pub fn keys(&self) -> KeyRange {
        match self.counted_keys() {
            Some(_) => KeyRange::prefix(&self.key),
            None => KeyRange::key(&self.key),
        }
    }

    /// Number with which a condition on a prefix compares.
    pub(super) const fn counted_keys(&self) -> Option<usize> {
        match self.target {
            CompareTarget::KeyCount(_, count) => Some(count as usize),
            CompareTarget::Exists(_)
            | CompareTarget::Value(..)
            | CompareTarget::Version(..)
            | CompareTarget::ModRevision(..)
            | CompareTarget::CreateRevision(..)
            | CompareTarget::Lease(..) => None,
        }
    }
}

impl KvTxn {
    /// Creates an empty transaction.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    #[must_use]
    pub fn when(mut self, compare: KvCompare) -> Self {
        self.compare.push(compare);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    #[must_use]
    pub fn then(mut self, op: KvOp) -> Self {
        self.then.push(op);
        self
    }

    /// Adds an operation that runs if a condition does not hold.
    #[must_use]
    pub fn otherwise(mut self, op: KvOp) -> Self {
        self.otherwise.push(op);
        self
    }
}
