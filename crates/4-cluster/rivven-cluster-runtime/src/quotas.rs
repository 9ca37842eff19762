//! Use of the cluster by clients, and their quotas.

pub mod calls;
pub(super) mod client_use;
pub mod memory;

use rivven_cluster_metadata::{machine::kv_quotas, published::Published};
use rivven_partition::Quotas;
use rivven_raft::{
    RaftNode,
    keys::KvUse,
    sessions::{MAX_SESSIONS, RESERVED_SESSIONS},
};

use crate::raft_handle::RaftHandle;

pub use client_use::client_use;

/// Share of a limit, in percent, from which on it counts as nearly reached.
pub(crate) const NEARLY_FULL_PERCENT: u64 = 80;

/// Amounts of the resources that are limited per client and in all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Open sessions.
    pub sessions: u64,
    /// Leases.
    pub leases: u64,
    /// Keys.
    pub keys: u64,
    /// Bytes of keys and values, and 160 for each key.
    pub bytes: u64,
}

impl Resources {
    pub(crate) const fn new(sessions: u64, kv: &KvUse) -> Self {
        Self {
            sessions,
            leases: kv.leases,
            keys: kv.keys,
            bytes: kv.bytes,
        }
    }

    /// Names of the resources with their amounts.
    #[must_use]
    pub const fn named(&self) -> [(&'static str, u64); 4] {
        [
            ("sessions", self.sessions),
            ("leases", self.leases),
            ("keys", self.keys),
            ("bytes", self.bytes),
        ]
    }
}

/// Use of the whole cluster, and the limit from which on clients can add nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TotalUse {
    /// Use by clients and members together.
    pub used: Resources,
    /// Limit for clients.
    pub limit: Resources,
}

/// Quotas of clients, as this node has applied them.
pub(crate) fn quotas(published: &Published) -> Quotas {
    published.read(|state| state.map().effective().quotas())
}

/// Use and limit of the whole cluster, as this node has applied them. The limit of bytes is lower than its setting if
/// the memory of a voter demands that.
pub fn total(raft: &RaftHandle, published: &Published) -> TotalUse {
    let mut total = total_by_settings(raft, published);
    if let Some((_, limit)) = published.memory().smallest() {
        let overhead = published.memory_needed().saturating_sub(total.used.bytes);
        total.limit.bytes = total.limit.bytes.min(limit.capacity.saturating_sub(overhead));
    }
    total
}

/// Use of the whole cluster, and its limit by the settings alone.
pub fn total_by_settings(raft: &RaftHandle, published: &Published) -> TotalUse {
    let sessions = raft.get().map_or(0, RaftNode::session_count);
    TotalUse {
        used: Resources::new(sessions as u64, &published.kv_use()),
        limit: Resources::new(
            (MAX_SESSIONS - RESERVED_SESSIONS) as u64,
            &kv_quotas(&quotas(published)).total,
        ),
    }
}
