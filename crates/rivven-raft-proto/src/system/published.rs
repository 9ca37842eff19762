//! Numbers of the applied state that are read without waiting for it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::System;
use crate::ClientLimits;

/// Numbers as of the last applied batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Numbers {
    /// Finalised level of the feature `rivven`.
    pub rivven_level: u32,
    /// Number of open sessions.
    pub sessions: usize,
    /// Number of members, including those that were added and have not joined.
    pub members: usize,
    /// Number of restores and recoveries in this history.
    pub refoundings: u64,
    /// Limits of each client.
    pub client_limits: ClientLimits,
}

/// Numbers that are replaced after each batch.
#[derive(Debug, Default)]
pub struct Published(Mutex<Numbers>);

impl Published {
    /// Replaces the numbers with those of `system`.
    pub fn set(&self, system: &System, client_limits: ClientLimits) {
        *self.lock() = Numbers {
            rivven_level: system.features.rivven_level(),
            sessions: system.sessions.lens().0,
            members: system.members.len(),
            refoundings: system.refoundings.count(),
            client_limits,
        };
    }

    /// Latest numbers.
    pub fn get(&self) -> Numbers {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Numbers> {
        // The value is replaced as a whole.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
