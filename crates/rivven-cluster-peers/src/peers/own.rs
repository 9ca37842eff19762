//! Observations of this node about itself: its disk, its process, its link and its lease.

use std::time::Duration;

use rivven_cluster_state::machine::ClusterState;
use rivven_raft::RaftNode;
use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use super::Peers;
use crate::{
    condition::{Condition, Sample},
    fitness::{disk::Latency, judge::SelfReport, limits::Limits},
};

/// Delay between a lapsed lease and its report as a problem. By then the node knows whether a lost quorum is the cause.
const PROBLEM_DELAY: Duration = Duration::from_millis(1_500);

/// Waiting time from which a write counts as slow.
const SLOW_WRITE_MS: u64 = 1_000;

/// Time for which the controller's news of slow writes counts.
const SLOW_WRITES_NEWS: Duration = Duration::from_secs(1);

/// Time for which a former controller reports that its link has flapped. It covers an election, and one more outage before
/// the new controller gets an answer.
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

    /// Latency of the disk, while it is too slow for the timeouts of this node.
    pub fn slow_disk(&self) -> Option<Duration> {
        lock(&self.samples).slow_disk
    }

    /// Latency from which this node calls its own disk slow. It follows from the node's own election timeout, since the
    /// replicated lease grows when disks are slow.
    fn slow_sync(&self) -> Duration {
        let lease_ms = self.context.config.election_timeout_ms.end * 5 / 4;
        Limits::new(lease_ms, lease_ms).slow_sync()
    }

    /// Takes a sample, which is `late` by this time.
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

    /// Whether the last renewal is older than a lease.
    pub(crate) fn is_lease_late(&self) -> bool {
        self.renewals.age() > Some(Limits::current(&self.published).recent())
    }

    /// Notes that this node has a lease: from now on only [renewals](Self::renewed) of it count, and no rehearsals.
    pub fn begin_lease(&self) {
        self.renewals.begin_lease();
    }

    /// Records a successful renewal of the lease that started at `asked`.
    pub fn renewed(&self, asked: Instant) {
        self.renewals.record(asked);
    }

    /// Report for the controller.
    pub(crate) fn own_report(&self, node: &RaftNode<ClusterState>) -> SelfReport {
        let Latency { writing, slowest } = self.disk.latency(&node.log_activity());
        SelfReport {
            writing,
            slowest,
            renewed: self.renewals.age(),
        }
    }

    /// Message about the disk, if it hangs or refuses writes, or did so in the last seconds.
    pub fn hung_disk(&self) -> Option<String> {
        let disk = &self.disk;
        let limit = Limits::current(&self.published).disk;
        let slowest = disk.latency(&self.raft.get()?.log_activity()).slowest;
        let dir = self.context.config.data_dir.display();
        (slowest >= limit).then(|| match disk.refusal() {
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

    /// Message about a lease that is not renewed, unless another problem of this node explains it.
    pub fn lapsed_lease(&self) -> Option<String> {
        let limit = Limits::current(&self.published).renewal;
        let is_lapsed = self.renewals.age().unwrap_or_else(|| self.age()) >= limit + PROBLEM_DELAY;
        // A node names no leader while it has no quorum, or takes no part.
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
