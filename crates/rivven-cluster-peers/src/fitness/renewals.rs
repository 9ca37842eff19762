//! [`Renewals`]: the latest renewal of this node's lease.
//!
//! A node without duties holds no lease, but must follow the assignments all the same to count as a leader. It
//! rehearses the renewal, at a lower cost for the controller.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

/// Renewals of this node's lease.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Start of the latest successful renewal.
    latest: Mutex<Option<Instant>>,
    /// Whether the node has duties, and so a lease.
    pub(crate) is_leased: AtomicBool,
}

impl Renewals {
    /// Ends the rehearsals: from now on only renewals of the lease count.
    pub(crate) fn begin_lease(&self) {
        self.is_leased.store(true, Ordering::Relaxed);
    }

    /// Records a successful renewal that started at `asked`.
    pub(crate) fn record(&self, asked: Instant) {
        let mut latest = lock(&self.latest);
        *latest = latest.max(Some(asked));
    }

    /// Time since the start of the latest successful renewal.
    pub(crate) fn age(&self) -> Option<Duration> {
        lock(&self.latest).map(|asked| asked.elapsed())
    }
}

/// Number of rehearsals that a node starts within the time limit for a renewal, if all fail. After a success, the node
/// skips the next one.
pub(crate) const REHEARSALS: u32 = 10;
