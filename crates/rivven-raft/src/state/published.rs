//! Numbers of the applied state that are read without waiting for it.

use std::sync::Mutex;

use rivven_raft_client::{ClientLimits, system::System};
use rivven_types::internal::lock;

/// Numbers as of the last applied batch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Numbers {
    /// Finalised level of the feature `rivven`.
    pub(crate) rivven_level: u32,
    /// Log time in milliseconds.
    pub(crate) log_time_ms: u64,
    /// Number of open sessions.
    pub(crate) sessions: usize,
    /// Number of members, including those that were added and have not joined.
    pub(crate) members: usize,
    /// Number of restores and recoveries in this history.
    pub(crate) refoundings: u64,
    /// Limits of each client.
    pub(crate) client_limits: ClientLimits,
}

/// Numbers that are replaced after each batch.
#[derive(Debug, Default)]
pub(crate) struct Published(Mutex<Numbers>);

impl Published {
    /// Replaces the numbers with those of `system`.
    pub(crate) fn set(&self, system: &System, client_limits: ClientLimits) {
        *lock(&self.0) = Numbers {
            rivven_level: system.features.rivven_level(),
            log_time_ms: system.log_time_ms,
            sessions: system.sessions.lens().0,
            members: system.members.count(),
            refoundings: system.refoundings.count(),
            client_limits,
        };
    }

    /// Latest numbers.
    pub(crate) fn get(&self) -> Numbers {
        *lock(&self.0)
    }
}
