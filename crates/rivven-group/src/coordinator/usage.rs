//! [`Usage`]: counts how many bytes of each client's quota are used by the group members that the client runs.

use std::collections::BTreeMap;

use crate::record::{Record, quota_bytes};

/// Maps the name of each client to the bytes of quota that the client's group members use.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Usage(BTreeMap<String, u64>);

/// Bytes of quota that are available for the group members of one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// Part of this client's quota that its group members may use, in bytes. Members and keys share one quota, so this
    /// is the quota minus the bytes that the client uses in the key-value store.
    pub(crate) client: u64,
    /// Bytes available to the group members of all clients together: the overall quota for clients, minus the bytes
    /// that all clients use in the key-value store.
    pub(crate) total: u64,
}

impl Usage {
    pub(super) fn add(&mut self, record: &Record) {
        if let Some(client) = &record.client {
            *self.0.entry(client.clone()).or_default() += quota_bytes(&record.sources);
        }
    }

    pub(super) fn remove(&mut self, record: &Record) {
        let Some(client) = &record.client else { return };
        match self.of(client).saturating_sub(quota_bytes(&record.sources)) {
            0 => self.0.remove(client),
            left => self.0.insert(client.clone(), left),
        };
    }

    pub(super) fn of(&self, client: &str) -> u64 {
        self.0.get(client).copied().unwrap_or(0)
    }
}
