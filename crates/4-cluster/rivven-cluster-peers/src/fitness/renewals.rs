//! [`Renewals`]: the latest renewal of this node's lease.
//!
//! A node that leads nothing holds no lease, but must follow the assignments all the same to count as a leader. It
//! rehearses the renewal, at a lower cost for the controller.

use std::{sync::Mutex, time::Duration};

use rivven_types::internal::lock;
use tokio::time::Instant;

/// Renewals of this node's lease.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Start of the latest successful renewal.
    latest: Mutex<Option<Instant>>,
    lease_use: Mutex<LeaseUse>,
    /// Last time at which the controller has asked for this node's report.
    polled: Mutex<Option<Instant>>,
}

/// Whether this node renews a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LeaseUse {
    /// The program has not asked for its duties, so it never acts as the leader of a partition.
    #[default]
    NoDuties,
    /// The node has duties, but leads no partition at present.
    LeadsNothing,
    /// The node renews its lease, and needs no rehearsals.
    Renewed,
}

impl Renewals {
    pub(crate) fn set_lease_use(&self, lease_use: LeaseUse) {
        *lock(&self.lease_use) = lease_use;
    }

    pub(crate) fn lease_use(&self) -> LeaseUse {
        *lock(&self.lease_use)
    }

    pub(crate) fn record_poll(&self) {
        *lock(&self.polled) = Some(Instant::now());
    }

    /// Whether the controller has asked for this node's report within `time`.
    pub(crate) fn was_polled_within(&self, time: Duration) -> bool {
        lock(&self.polled).is_some_and(|at| at.elapsed() < time)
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

/// Number of rehearsals that a node starts within the time limit for a renewal, if none is answered although the
/// controller asks for its reports. Otherwise the node skips every second one.
pub(crate) const REHEARSALS: u32 = 10;
