//! Observations of this node about itself: its disk and its lease.

use std::time::Duration;

use rivven_cluster_state::machine::ClusterState;
use rivven_raft::RaftNode;
use tokio::time::Instant;

use super::Peers;
use crate::fitness::{judge::SelfReport, limits::Limits};

/// Time after the limit for a renewal until the node reports a problem. By then it knows if the quorum is the cause.
const PROBLEM_DELAY: Duration = Duration::from_millis(1_500);

impl Peers {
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
        let (writing, slowest) = self.disk.latency(&node.log_activity());
        SelfReport {
            writing,
            slowest,
            renewed: self.renewals.age(),
        }
    }

    /// Message about the disk, if it hangs or refuses writes, or did so in the last seconds.
    pub fn hung_disk(&self) -> Option<String> {
        let (disk, limit) = (&self.disk, Limits::current(&self.raft.published).disk);
        let (_, slowest) = disk.latency(&self.raft.get()?.log_activity());
        let dir = self.raft.context.config.data_dir.display();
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
        let limit = Limits::current(&self.raft.published).renewal;
        let is_lapsed = self.renewals.age()? >= limit + PROBLEM_DELAY;
        // A node names no leader while it has no quorum, or takes no part.
        let leader = self.raft.get().filter(|_| is_lapsed)?.status().leader?;
        let is_explained = self.hung_disk().is_some() || self.raft.context.abandonment().is_some();
        (!is_explained).then(|| {
            format!(
                "this node has not renewed its lease within {limit:.1?}, so it can lead no partition: it does not get or \
                 apply the log of node {leader} in time; check the link between the two, and the load of this machine"
            )
        })
    }
}
