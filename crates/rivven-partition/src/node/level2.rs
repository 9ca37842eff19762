//! [`Level2`]: state that exists from level 2 of the feature `rivven` on, such as the [`LeaderLease`].

use std::collections::BTreeMap;

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::Start;

/// Lease of partition leaders: the time that a leader may act after a quorum last confirmed its leadership.
///
/// Recorded by the controller. Until then every lease has [`LEADER_LEASE_MS`](crate::LEADER_LEASE_MS).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderLease {
    /// Minimum in milliseconds, which the controller derives from the election timeout. The setting `leader-lease-ms`
    /// can only lengthen the lease.
    pub minimum_ms: u64,
    /// Longest lease in milliseconds that a leader may still hold, at least the current one. Successors wait for it.
    pub longest_ms: u64,
    /// Generation at which the lease last changed.
    pub changed: u64,
}

/// State that exists from level 2 of the feature `rivven` on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Level2 {
    pub(crate) lease: LeaderLease,
    /// Last start of each node that acknowledges writes only with `min-in-sync-replicas` in-sync replicas.
    pub(crate) keeps_minimum: BTreeMap<NodeId, Start>,
}
