//! Calls with which a program gives up one leadership or one replica.

use std::sync::{Arc, atomic::Ordering};

use rivven_partition::{Partition, TopicId};
use tokio::time::timeout;

use super::{
    DutySource, FailureCause, Lead, ReportError, assignments::Assignments, recorder::TIMEOUT,
    replica::PartitionKey,
};

impl Lead {
    /// Gives the leadership to another in-sync replica, which starts at once. This replica stays in sync, and balancing
    /// does not make it the leader again. Without another one, this node gets a new duty to lead. A replica that
    /// cannot lead at all must fail instead: if all resign, they take turns without a pause.
    ///
    /// Flush first: `DataPlane::release` is not called. Every [`Self::check`] fails before the
    /// successor starts.
    ///
    /// Cancel safety: if checks fail already, the resignation takes effect.
    ///
    /// # Errors
    /// [`ReportError::Unknown`]: no quorum has recorded the resignation within five seconds; the node keeps trying.
    /// [`ReportError::Stopped`]: the node has stopped.
    pub async fn resign(&self) -> Result<(), ReportError> {
        let lead = &*self.0;
        let key = self.replica().key();
        lead.assignments.check_running()?;
        lead.flags
            .released_epoch
            .fetch_max(lead.epoch.0, Ordering::AcqRel);
        let conditions = &lead.assignments.conditions;
        conditions.send_modify(|conditions| conditions.resign(key, lead.epoch));
        let is_over = |partition: Partition<'_>| partition.leader_epoch() != lead.epoch;
        lead.assignments.recorded(key, is_over).await
    }
}

/// Fails one replica of this node, for example because its file cannot be written or is damaged.
///
/// # Errors
/// The node has stopped, or no quorum has recorded the failure in time.
pub fn fail_replica<R: Into<(TopicId, u32)>>(
    duties: Option<&DutySource>,
    replica: R,
    cause: FailureCause,
    reason: &str,
) -> impl Future<Output = Result<(), ReportError>> + Send + use<R> {
    let key = replica.into();
    let assignments = duties.map(|duties| Arc::clone(duties.assignments()));
    if let Some(assignments) = &assignments {
        assignments.fail(key, cause, reason);
    }
    async move {
        let assignments = assignments.ok_or(ReportError::Stopped)?;
        assignments.check_running()?;
        let me = assignments.me.node;
        let is_out = |partition: Partition<'_>| {
            partition.failed().any(|node| node == me) || partition.replicas().all(|node| node != me)
        };
        assignments.recorded(key, is_out).await
    }
}

impl Assignments {
    fn check_running(&self) -> Result<(), ReportError> {
        match self.lease.has_ended() {
            true => Err(ReportError::Stopped),
            false => Ok(()),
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
