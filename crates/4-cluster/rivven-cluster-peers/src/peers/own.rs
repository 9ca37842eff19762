//! Observations of this node about itself: its disk, its process, its link and its lease.

use std::time::Duration;

use rivven_cluster_metadata::machine::ClusterState;
use rivven_raft::RaftNode;
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::Peers;
use crate::{
    condition::{Condition, Sample},
    fitness::{disk::Latency, judge::SelfReport, limits::Limits, renewals::LeaseUse},
    renewal_timer::RenewalTimer,
};

/// Delay before an expired lease is reported as a problem. The delay gives the node time to find out whether the
/// cluster has lost its quorum, which would explain the expiry.
const PROBLEM_DELAY: Duration = Duration::from_millis(1_500);

/// A write counts as slow once it has waited this long, in milliseconds.
const SLOW_WRITE_MS: u64 = 1_000;

/// Time for which this node acts on the controller's notice that writes are slow.
const SLOW_WRITES_NEWS: Duration = Duration::from_secs(1);

/// Time for which a former controller keeps reporting that its link has flapped. The report must reach the new
/// controller, so this time is long enough for an election and one more outage of the link.
const FLAPPING_NEWS: Duration = Duration::from_secs(4);

impl Peers {
    /// Speed of this node's disk, process and link.
    pub fn condition(&self) -> Condition {
        let link = *lock(&self.bandwidth);
        let stall = link.map_or(Duration::ZERO, |link| link.stall);
        let sampled = lock(&self.samples).condition(link.map(|link| link.bandwidth));
        Condition {
            has_flapped: lock(&self.flapped).is_some_and(|at| at.elapsed() < FLAPPING_NEWS),
            late: sampled.late.max(stall),
            ..sampled
        }
    }

    /// Returns the latency of the disk, but only while that latency is too high for this node's timeouts.
    pub fn slow_disk(&self) -> Option<Duration> {
        lock(&self.samples).slow_disk
    }

    /// Latency at which this node starts to consider its own disk slow. The threshold is derived from the node's own
    /// election timeout. It is not derived from the cluster's lease length, because that length grows when disks are
    /// slow.
    fn slow_sync(&self) -> Duration {
        let lease_ms = self.context.config.election_timeout_ms.end * 5 / 4;
        Limits::new(lease_ms, lease_ms).slow_sync()
    }

    /// Samples this node's condition. `late` is the delay with which the timer for this sample has fired.
    pub(crate) fn sample(&self, node: &RaftNode<ClusterState>, late: Duration) {
        let outcomes = node.outcomes();
        let sample = Sample {
            sync: self.disk.last_sync(&node.log_activity()),
            late,
            are_writes_slow: outcomes.held_back > 0 || outcomes.writes.waiting_ms >= SLOW_WRITE_MS,
        };
        lock(&self.samples).push(sample, self.slow_sync());
    }

    /// Whether the controller has just said that writes are slow, and that this node may be the cause.
    pub(crate) fn are_writes_slow(&self) -> bool {
        lock(&self.writes_were_slow).is_some_and(|at| at.elapsed() < SLOW_WRITES_NEWS)
    }

    /// Whether this node's lease has not been renewed for about one lease length.
    pub(crate) fn is_lease_late(&self) -> bool {
        self.renewals.age() > Some(Limits::current(&self.published).recent())
    }

    /// Records whether this node, which has duties, [renews](Self::renewed) a lease. While it does not, it makes
    /// trial renewals, which show that it could.
    pub fn set_renews_lease(&self, renews: bool) {
        self.renewals.set_lease_use(match renews {
            true => LeaseUse::Renewed,
            false => LeaseUse::LeadsNothing,
        });
    }

    /// Creates the timer for the renewals of the lease of `node`.
    pub fn renewal_timer(node: &RaftNode<ClusterState>) -> RenewalTimer {
        RenewalTimer::new(node.watch())
    }

    /// Records a successful renewal of the lease. `asked` is the time at which the renewal began.
    pub fn renewed(&self, asked: Instant) {
        self.renewals.record(asked);
    }

    /// Builds this node's report for the controller: the latency of its disk, and the age of its last lease renewal.
    pub(crate) fn own_report(&self, node: &RaftNode<ClusterState>) -> SelfReport {
        let Latency { writing, slowest } = self.disk.latency(&node.log_activity());
        SelfReport {
            writing,
            slowest,
            renewed: self.renewals.age(),
        }
    }

    /// Returns a problem message if the disk hangs or refuses writes. The problem outlasts a slow write by a few seconds,
    /// unless a later write is quick.
    pub fn hung_disk(&self) -> Option<String> {
        let disk = &self.disk;
        let limit = Limits::current(&self.published).disk;
        let log = self.raft.get()?.log_activity();
        let Latency { writing, slowest } = disk.latency(&log);
        let has_recovered = writing.max(disk.last_sync(&log)) < limit / 4;
        let dir = self.context.config.data_dir.display();
        (slowest >= limit && !has_recovered).then(|| match disk.refusal() {
            Some(error) => format!(
                "the disk of {dir} refuses writes ({error}), so the next write of the log stops this node; repair or \
                 replace the disk, and start the node again"
            ),
            None => format!(
                "a write to the disk of {dir} has not returned within {limit:.1?}; repair or replace the disk, or move \
                 other load off it. The node resumes by itself"
            ),
        })
    }

    /// Whether the disk answers writes with an error.
    pub fn disk_refuses_writes(&self) -> bool {
        self.disk.refusal().is_some()
    }

    /// Returns a problem message if this node fails to renew its lease, unless another problem of this node explains
    /// the failure.
    pub fn lapsed_lease(&self) -> Option<String> {
        let limit = Limits::current(&self.published).renewal;
        let is_lapsed = self.renewals.age().unwrap_or_else(|| self.age()) >= limit + PROBLEM_DELAY;
        // Report nothing if this node knows no leader. It then has no quorum or takes no part in Raft, which already
        // explains the lapsed lease.
        let leader = self.raft.get().filter(|_| is_lapsed)?.status().leader?;
        let is_explained = self.hung_disk().is_some() || self.context.abandonment().is_some();
        (!is_explained).then(|| {
            format!(
                "this node has not renewed its lease within {limit:.1?}, so it can lead no partition: it does not get or \
                 apply the log of node {leader} in time; check the link between the two, and the load of this machine"
            )
        })
    }
}
