//! Calls with which a program gives up one leadership or one replica.

use std::sync::{Arc, atomic::Ordering};

use rivven_partition::{Partition, TopicId};
use tokio::time::timeout;

use super::{
    FailureCause, Lead, ReportError, assignments::Assignments, recorder::TIMEOUT, replica::PartitionKey,
};
use crate::WeakCluster;

impl Lead {
    /// Gives the leadership to another in-sync replica, which starts at once. This replica stays in sync, and balancing
    /// does not make it the leader again. Without another one, this node gets a new duty to lead. A replica that
    /// cannot lead at all must [fail](WeakCluster::fail_replica) instead: if all resign, they take turns without a pause.
    ///
    /// Flush first: [`DataPlane::release`](crate::DataPlane::release) is not called. Every [`Self::check`] fails before the
    /// successor starts.
    ///
    /// Cancel safety: if checks fail already, the resignation takes effect.
    ///
    /// # Errors
    /// [`ReportError::LevelNotFinalized`]: this process still leads. [`ReportError::Unknown`]: no quorum has recorded the
    /// resignation within five seconds; the node keeps trying.
    pub async fn resign(&self) -> Result<(), ReportError> {
        let (lead, key) = (&*self.0, self.replica().key());
        lead.assignments.check_level().await?;
        lead.flags
            .released_epoch
            .fetch_max(lead.epoch.0, Ordering::AcqRel);
        let conditions = &lead.assignments.conditions;
        conditions.send_modify(|conditions| conditions.resign(key, lead.epoch));
        let is_over = |partition: Partition<'_>| partition.leader_epoch() != lead.epoch;
        lead.assignments.recorded(key, is_over).await
    }
}

impl WeakCluster {
    /// Fails one replica of this node, for example because its file cannot be written or is damaged. `replica` is a
    /// [`&Replica`](crate::Replica) or its key, and `reason` appears in the status.
    ///
    /// From the call on, every [`Lead::check`] of the replica fails and [`Follow::is_current`](crate::Follow::is_current)
    /// is `false`. The future resolves once the cluster has recorded the failure: the replica is then neither in sync nor
    /// eligible, and another one leads. Its data is kept. It returns after [`DataPlane::repair`](crate::DataPlane::repair)
    /// or a restart of the node, and is rebuilt on another node after `rebuild-hold-ms`.
    ///
    /// Cancel safety: the failure takes effect even if the future is dropped or returns an error; the node keeps trying to
    /// record it. A replica that this node does not hold is ignored.
    ///
    /// # Errors
    /// [`ReportError::LevelNotFinalized`], [`ReportError::Unknown`] after five seconds, or [`ReportError::Stopped`].
    pub fn fail_replica<R: Into<(TopicId, u32)>>(
        &self,
        replica: R,
        reason: &str,
    ) -> impl Future<Output = Result<(), ReportError>> + Send + use<R> {
        let key = replica.into();
        let assignments = self
            .upgrade()
            .map(|cluster| Arc::clone(cluster.0.duties.assignments()));
        if let Some(assignments) = &assignments {
            assignments.fail(key, FailureCause::Reported, reason);
        }
        async move {
            let assignments = assignments.ok_or(ReportError::Stopped)?;
            assignments.check_level().await?;
            let me = assignments.me.node;
            let is_out = |partition: Partition<'_>| {
                partition.failed().any(|node| node == me) || partition.replicas().all(|node| node != me)
            };
            assignments.recorded(key, is_out).await
        }
    }
}

impl Assignments {
    async fn check_level(&self) -> Result<(), ReportError> {
        let raft = self.raft.upgrade().filter(|_| !self.lease.has_ended());
        match raft.ok_or(ReportError::Stopped)?.records_replicas().await {
            true => Ok(()),
            false => Err(ReportError::LevelNotFinalized),
        }
    }

    /// Waits until `holds` is true of the partition, or it is deleted.
    async fn recorded(
        &self,
        key: PartitionKey,
        holds: impl Fn(Partition<'_>) -> bool,
    ) -> Result<(), ReportError> {
        let shown = self.map_shows(|map| map.partition_of(key.0, key.1).is_none_or(&holds));
        timeout(TIMEOUT, shown)
            .await
            .map_err(|_| match self.lease.has_ended() {
                true => ReportError::Stopped,
                false => ReportError::Unknown {
                    cause: format!("no quorum has recorded it within {TIMEOUT:?}"),
                },
            })
    }
}
