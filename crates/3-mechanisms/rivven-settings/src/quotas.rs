//! Quotas: what clients may use of the cluster.

use crate::{
    Effective,
    keys::{
        CLIENT_BYTES, CLIENT_KEYS, CLIENT_LEASES, CLIENT_REQUESTS, CLIENT_SESSIONS, CLIENT_WATCHES,
        TOTAL_BYTES, TOTAL_KEYS,
    },
};

/// Quotas of clients, from the settings of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quotas {
    /// Sessions that one client may have open.
    pub client_sessions: u64,
    /// Leases that one client may have.
    pub client_leases: u64,
    /// Keys that one client may have.
    pub client_keys: u64,
    /// Bytes that the keys of one client may have.
    pub client_bytes: u64,
    /// Requests per second that one client may send to one node.
    pub client_requests_per_second: u64,
    /// Watches that one client may have on one node.
    pub client_watches: u64,
    /// Number of keys from which on clients can add none.
    pub total_keys: u64,
    /// Bytes of all keys from which on clients can add none.
    pub total_bytes: u64,
}

impl Effective<'_> {
    /// Quotas of clients.
    #[must_use]
    pub fn quotas(&self) -> Quotas {
        let number = |key: &str| self.get(key).and_then(|text| text.parse().ok()).unwrap_or(0);
        Quotas {
            client_sessions: number(CLIENT_SESSIONS),
            client_leases: number(CLIENT_LEASES),
            client_keys: number(CLIENT_KEYS),
            client_bytes: number(CLIENT_BYTES),
            client_requests_per_second: number(CLIENT_REQUESTS),
            client_watches: number(CLIENT_WATCHES),
            total_keys: number(TOTAL_KEYS),
            total_bytes: number(TOTAL_BYTES),
        }
    }
}
