//! Bodies of leases, locks and elections.

use serde::{Deserialize, Serialize};

/// Answer of a change of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseIdBody {
    /// Id of the lease, for the parameter `lease`.
    pub lease: u64,
}

/// Answer of `GET /v1/leases/{id}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStateBody {
    /// Id of the lease.
    pub lease: u64,
    /// Time to live in milliseconds, which each renewal restarts.
    pub ttl_ms: u64,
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

/// Answer of `GET /v1/locks/{name}` and `GET /v1/elections/{name}`, and the event `leader`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolderBody {
    /// Fencing token of the holder; `null` if there is none.
    pub token: Option<u64>,
    /// Value that the holder has published, in base64; `null` if there is no holder.
    pub value_base64: Option<String>,
}
