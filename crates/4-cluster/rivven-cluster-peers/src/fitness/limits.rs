//! [`Limits`]: durations after which a node is unfit.

use std::time::Duration;

use rivven_cluster_metadata::published::Published;
use rivven_partition::{LEADER_LEASE_MS, PartitionMap};

/// Shortest fault that makes a node unfit, however short the timeouts are. Busy machines and disks stall for less.
const MIN_LIMIT: Duration = Duration::from_millis(1_500);

/// Factor by which most voters must be faster than a node for its speed to count against it.
pub(crate) const FASTER: u32 = 4;

/// Durations after which a node is unfit. They follow from the replicated lease, so nodes of different profiles agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Length of the lease.
    lease: Duration,
    /// Time without a renewal after which a node is unfit: one and a half leases.
    pub(crate) renewal: Duration,
    /// Duration of one write after which a disk counts as hung: one and a half of the controller's longest election
    /// timeout.
    pub(crate) disk: Duration,
}

impl Limits {
    fn of(map: &PartitionMap) -> Self {
        let minimum_ms = map
            .leader_lease()
            .map_or(LEADER_LEASE_MS, |lease| lease.minimum_ms);
        // After the lease was shortened, nodes may still renew it at the earlier pace.
        Self::new(map.longest_leader_lease_ms(), minimum_ms)
    }

    /// Limits for a lease of `lease_ms`, whose lower bound is `minimum_lease_ms`.
    pub(crate) fn new(lease_ms: u64, minimum_lease_ms: u64) -> Self {
        let lease = Duration::from_millis(lease_ms);
        Self {
            lease,
            renewal: (lease * 3 / 2).max(MIN_LIMIT),
            disk: (Duration::from_millis(minimum_lease_ms) * 6 / 5).max(MIN_LIMIT),
        }
    }

    /// Age up to which a renewal or a report is recent.
    pub(crate) fn recent(self) -> Duration {
        self.lease.max(self.renewal / 2)
    }

    /// Lasting latency from which a disk is slow: 250 ms with the default lease.
    pub(crate) fn slow_sync(self) -> Duration {
        self.disk / 6
    }

    /// Interval at which observations are taken and asked for.
    pub(crate) fn interval(self) -> Duration {
        self.renewal.min(self.disk) / 8
    }

    /// Limits under the lease that is in force.
    pub(crate) fn current(published: &Published) -> Self {
        published.read(|state| Self::of(state.map()))
    }
}
