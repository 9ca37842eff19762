//! Methods with which a data plane reports its faults, and learns the time and whether its node stops.

use std::{ops::RangeInclusive, sync::Arc};

use rivven_cluster_partitions::{FailureCause, ReportError, duty};
use rivven_cluster_runtime::status::Stage;
use rivven_partition::TopicId;

use crate::{HealthState, WeakCluster, monitoring::ProblemKind};

impl WeakCluster {
    /// Fails one replica of this node, for example because its file cannot be written or is damaged. `replica` is a
    /// [`&Replica`](crate::Replica) or its key, and `reason` appears in the status.
    ///
    /// From the call on, every [`Lead::check`](crate::Lead::check) of the replica fails and
    /// [`Follow::is_current`](crate::Follow::is_current) is `false`. The future resolves once the cluster has recorded
    /// the failure: the replica is then neither in sync nor eligible, and another one leads. Its data is kept. It
    /// returns after [`DataPlane::repair`](crate::DataPlane::repair) or a restart of the node, and is rebuilt on
    /// another node after `rebuild-hold-ms`.
    ///
    /// Cancel safety: the failure takes effect even if the future is dropped or returns an error; the node keeps trying
    /// to record it. A replica that this node does not hold is ignored.
    ///
    /// # Errors
    /// [`ReportError::Unknown`] after five seconds, or [`ReportError::Stopped`].
    pub fn fail_replica<R: Into<(TopicId, u32)>>(
        &self,
        replica: R,
        reason: &str,
    ) -> impl Future<Output = Result<(), ReportError>> + Send + use<R> {
        let duties = self.upgrade().map(|cluster| Arc::clone(&cluster.0.duties));
        duty::fail_replica(duties.as_deref(), replica, FailureCause::Reported, reason)
    }

    /// Like [`Self::fail_replica`] for a fault that leaves the data intact, such as a disk that does not answer. While
    /// the replica has all acknowledged data, it can lead again after its repair. Fail it if the repair finds damage.
    ///
    /// # Errors
    /// As [`Self::fail_replica`].
    pub fn suspend_replica<R: Into<(TopicId, u32)>>(
        &self,
        replica: R,
        reason: &str,
    ) -> impl Future<Output = Result<(), ReportError>> + Send + use<R> {
        let duties = self.upgrade().map(|cluster| Arc::clone(&cluster.0.duties));
        duty::fail_replica(duties.as_deref(), replica, FailureCause::Suspended, reason)
    }

    /// Reports a fault that [`Self::fail_replica`] would not mend, such as a full disk, in place of the last one. Nothing
    /// moves because of it. `message` appears in the status, and should name cause and remedy.
    ///
    /// | `state` | Problem of this node |
    /// |---|---|
    /// | `Healthy` | none |
    /// | `Degraded` | `plane-impaired`: its replicas fall behind, or are damaged |
    /// | `Unhealthy` | `plane-cannot-serve`: it refuses requests that no other replica can take |
    pub fn set_plane_health(&self, state: HealthState, message: &str) {
        let Some(cluster) = self.upgrade() else {
            return;
        };
        for kind in [ProblemKind::PlaneImpaired, ProblemKind::PlaneCannotServe] {
            let message = (kind.state() == state).then(|| message.to_owned());
            cluster.0.context.problems.note(kind, message);
        }
    }

    /// Whether the node has begun to shut down, or has ended.
    ///
    /// A stopping node leaves the in-sync sets. Its replicas should then refuse to catch up, or their leaders admit them
    /// again and wait for them after the stop.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.upgrade()
            .is_none_or(|cluster| cluster.0.context.stage() != Stage::Up)
    }

    /// Time by the median of the members' clocks, in milliseconds since 1970, for decisions that one wrong clock must
    /// not make. Stamp data with the end of the range, and let it expire by the start: the two differ if an even number
    /// of clocks was read.
    ///
    /// Uses readings of the last minute, and makes calls only if it has none of a majority of the voters. `None` if that
    /// fails, or the node does not run.
    pub async fn agreed_time_ms(&self) -> Option<RangeInclusive<u64>> {
        let peers = Arc::clone(&self.upgrade()?.0.peers);
        Box::pin(peers.agreed_ms()).await
    }
}
