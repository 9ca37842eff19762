//! Bodies about quotas of clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Answer of `GET /v1/quotas`: what clients use of the cluster, and what they may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotasBody {
    /// Whether quotas apply, which they always do.
    pub in_force: bool,
    /// Quota of each client.
    pub client_quota: ResourcesBody,
    /// Use of each client that has anything, by name, such as `client/billing`.
    pub clients: BTreeMap<String, ResourcesBody>,
    /// Use of the whole cluster, with that of its members.
    pub total: ResourcesBody,
    /// Use of the whole cluster from which on clients can add nothing.
    pub total_limit: ResourcesBody,
}

/// Amounts of limited resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourcesBody {
    /// Open sessions.
    pub sessions: u64,
    /// Leases.
    pub leases: u64,
    /// Keys.
    pub keys: u64,
    /// Bytes of keys and values, and 160 for each key.
    pub bytes: u64,
}
