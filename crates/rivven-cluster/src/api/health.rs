//! Methods of [`Cluster`] that judge the whole cluster.

use rivven_cluster_health::{ClusterHealth, DebugInfo, Diagnosis, cluster_health, doctor};

use crate::Cluster;

impl Cluster {
    /// Health of the whole cluster: state, findings with the command that resolves each, and a row per node.
    ///
    /// Asks all members at the same time, for at most two seconds, so any node can answer, also without a quorum,
    /// during an election and before the cluster is founded. Members that do not answer have a row with the cause.
    /// Costs each member a few small calls. If one lacks room, waits up to 0.75 s more for a plan that relieves it.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use std::time::Duration;
    /// # use rivven_cluster::{Cluster, ClusterConfig, HealthState};
    /// # let dir = tempfile::tempdir()?;
    /// # let cluster = Cluster::start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
    /// # cluster.wait_ready(Duration::from_secs(10)).await?;
    /// let health = cluster.health().await;
    /// assert_eq!(health.state, HealthState::Healthy, "{}", health.summary);
    /// # cluster.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn health(&self) -> ClusterHealth {
        let plan = Box::pin(self.0.duties.offered_plan());
        cluster_health::health(&self.0.monitor, &self.0.reporter, self.0.duties.progress(), plan).await
    }

    /// Measures every member and compares them: disk syncs against the election timeout, round trips and lost packets
    /// between nodes, clocks, socket buffers, certificates, name resolution, and settings that differ.
    ///
    /// Takes about a second, and at most 6 s if nodes do not answer. Each node writes 80 KiB to its data directory in
    /// 20 synced steps, and makes 10 small calls to each of up to 16 other nodes. A node refuses further measurements
    /// meanwhile.
    pub async fn doctor(&self) -> Diagnosis {
        doctor::doctor(&self.0.monitor, &self.0.reporter, &self.0.instruments).await
    }

    /// Health report and effective configuration of every member, for a bug report. Contains no secrets, and no keys or
    /// values.
    ///
    /// Asks all members at the same time, for at most 3 s, and needs no quorum. Members that do not answer are listed
    /// with the cause.
    pub async fn debug_info(&self) -> DebugInfo {
        cluster_health::debug_info(&self.0.monitor, &self.0.reporter).await
    }
}
