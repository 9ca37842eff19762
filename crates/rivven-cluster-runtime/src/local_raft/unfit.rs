//! Messages about a hung disk and a lapsed lease of this node.

use std::time::Duration;

use super::{LocalRaft, fitness::limits::Limits};

/// Time after the limit for a renewal until the node reports a problem. By then it knows if the quorum is the cause.
const PROBLEM_DELAY: Duration = Duration::from_millis(1_500);

impl LocalRaft {
    /// Message about the disk, if it hangs or did so in the last seconds.
    pub fn hung_disk(&self) -> Option<String> {
        let (disk, limit) = (&self.fitness.disk, Limits::current(&self.published).disk);
        let (_, slowest) = disk.latency(&self.get()?.log_activity());
        (slowest >= limit).then(|| {
        format!(
            "a write to the disk of {} has not returned within {limit:.1?}; repair or replace the disk, or move other \
             load off it. The node resumes by itself",
            self.context.config.data_dir.display()
        )
    })
    }

    /// Message about a lease that is not renewed, unless another problem of this node explains it.
    pub fn lapsed_lease(&self) -> Option<String> {
        let limit = Limits::current(&self.published).renewal;
        let is_lapsed = self.fitness.renewals.age()? >= limit + PROBLEM_DELAY;
        // A node names no leader while it has no quorum, or takes no part.
        let leader = self.get().filter(|_| is_lapsed)?.status().leader?;
        let is_explained = self.hung_disk().is_some() || self.context.abandonment().is_some();
        (!is_explained).then(|| {
        format!(
            "this node has not renewed its lease within {limit:.1?}, so it can lead no partition: it does not get or \
             apply the log of node {leader} in time; check the link between the two, and the load of this machine"
        )
    })
    }
}
