//! Bodies of leases, locks and elections.

use serde::{Deserialize, Serialize};

/// Answer of a change of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseIdBody {
    /// Id of the lease, for the parameter `lease`.
    pub lease: u64,
}

/// Answer of `GET /v1/leases/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStateBody {
    /// Id of the lease.
    pub lease: u64,
    /// Time to live in milliseconds, which each renewal restarts.
    pub ttl_ms: u64,
    /// Milliseconds until the lease ends without a renewal; `null` for a moment after the node has loaded a snapshot.
    pub remaining_ms: Option<u64>,
    /// Number of keys that end with the lease.
    pub keys: usize,
    /// Up to 1,000 of those keys that the caller may read, sorted.
    pub key_names: Vec<String>,
    /// True if there are more keys.
    pub more: bool,
}

/// Answer of `GET /v1/leases`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasesBody {
    /// Leases, sorted by id. A key that was put with `ttl_ms` has one too.
    pub leases: Vec<LeaseSummaryBody>,
    /// True if there are more leases.
    pub more: bool,
}

/// Lease in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSummaryBody {
    /// Id of the lease.
    pub lease: u64,
    /// Time to live in milliseconds, which each renewal restarts.
    pub ttl_ms: u64,
    /// Milliseconds until the lease ends without a renewal; `null` for a moment after the node has loaded a snapshot.
    pub remaining_ms: Option<u64>,
    /// Number of keys that end with the lease.
    pub keys: usize,
}

/// Answer of `POST /v1/locks/{name}` and `POST /v1/elections/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContenderBody {
    /// Key of the caller in the queue. It exists until the caller releases it, or its lease ends.
    pub key: String,
    /// Fencing token, which is the creation revision of the key. `null` if the caller still waits, with `stay=true`.
    pub token: Option<u64>,
}

/// Answer of `GET /v1/locks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocksBody {
    /// Locks that have a holder.
    pub locks: Vec<QueueBody>,
    /// True if there are more locks.
    pub more: bool,
}

/// Answer of `GET /v1/elections`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionsBody {
    /// Elections that have a leader.
    pub elections: Vec<QueueBody>,
    /// True if there are more elections.
    pub more: bool,
}

/// Holders and waiters of a lock, or the leader and the other candidates of an election. Answer of
/// `GET /v1/locks/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBody {
    /// Name of the lock or the election.
    pub name: String,
    /// Fencing token of the first holder; `null` if there is none.
    pub token: Option<u64>,
    /// Value that the first holder has published, in base64; `null` if there is no holder.
    pub value_base64: Option<String>,
    /// Holders, in the order of their arrival.
    pub holders: Vec<QueueEntryBody>,
    /// Waiting contenders, the next one first.
    pub waiters: Vec<QueueEntryBody>,
    /// True if the last contenders were left out, because they have more than 4 MiB.
    pub more: bool,
}

/// Contender for a lock or a leadership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueEntryBody {
    /// Key of the contender in the queue.
    pub key: String,
    /// Fencing token that the contender has, or gets once it holds.
    pub token: u64,
    /// Value that the contender has published, in base64.
    pub value_base64: String,
    /// Lease with which the contender leaves the queue.
    pub lease: Option<u64>,
    /// Most holders that the contender tolerates: 1 if it is exclusive, `null` if it is shared.
    pub max_holders: Option<u32>,
}

/// Answer of `GET /v1/elections/{name}`, and the event `leader`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolderBody {
    /// Fencing token of the holder; `null` if there is none.
    pub token: Option<u64>,
    /// Value that the holder has published, in base64; `null` if there is no holder.
    pub value_base64: Option<String>,
}
