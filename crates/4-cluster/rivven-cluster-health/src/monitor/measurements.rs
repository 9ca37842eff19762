//! [`Measurements`]: numbers for `GET /metrics` that the status does not contain.

use std::time::Duration;

use rivven_cluster_runtime::TotalUse;
use rivven_partition::PartitionMap;
use rivven_raft::storage::DiskUsage;

/// Numbers about a node and its view of the cluster, for monitoring. From `Cluster::measure`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Measurements {
    /// Number of voters.
    pub voters: usize,
    /// Number of voters that this node can reach, itself included.
    pub live_voters: usize,
    /// Number of live voters that may fail before the cluster loses its quorum.
    pub failures_tolerated: usize,
    /// Numbers of partitions.
    pub partitions: PartitionCounts,
    /// Time at which the certificate of this node expires, since the Unix epoch.
    pub certificate_expiry: Duration,
    /// Sessions, leases, keys and bytes in use, and the limit for clients.
    pub state: TotalUse,
    /// Disk space of the data directory, at most 30 s old; `None` if the disk does not answer.
    pub disk: Option<DiskUsage>,
}

/// Numbers of partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionCounts {
    /// All partitions.
    pub all: u64,
    /// Those without a live leader.
    pub leaderless: u64,
    /// Those with fewer in-sync replicas than replicas. Replicas that are being added do not count.
    pub under_replicated: u64,
}

/// Number of live voters that may fail before fewer than a majority are left.
pub(crate) const fn failures_tolerated(voters: usize, live: usize) -> usize {
    live.saturating_sub(voters / 2 + 1)
}

impl PartitionCounts {
    /// Counts the partitions of a map; those with a recorded leader count as led.
    pub(crate) fn of(map: &PartitionMap) -> Self {
        let mut counts = Self::default();
        for partition in map.topics().flat_map(|topic| topic.partitions()) {
            let expected = partition
                .replicas()
                .len()
                .saturating_sub(partition.adding().count());
            counts.all += 1;
            counts.leaderless += u64::from(partition.leader().is_none());
            counts.under_replicated += u64::from(partition.in_sync().count() < expected);
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_the_voters_must_stay() {
        for (voters, live, tolerated) in [
            (0, 0, 0),
            (1, 1, 0),
            (2, 2, 0),
            (3, 3, 1),
            (3, 2, 0),
            (3, 1, 0),
            (5, 5, 2),
            (5, 4, 1),
        ] {
            assert_eq!(failures_tolerated(voters, live), tolerated, "{live} of {voters}");
        }
    }
}
