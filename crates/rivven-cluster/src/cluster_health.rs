//! [`Cluster::health`]: asks every member for a report, and judges the health of the whole cluster by the answers.

mod finding;
mod findings;
mod group;
mod judge;
mod partitions;
mod report;
mod survey;
#[cfg(test)]
mod tests;
mod types;

pub use self::types::{
    ClusterHealth, FailureLimit, FailureTolerance, HealthFinding, HealthProblem, HealthState, NodeHealth,
    PartitionHealth,
};
pub(crate) use self::{
    finding::nodes,
    findings::{certificate_finding, remaining},
    report::{CertificateReport, Reporter},
    survey::known,
};

use futures_util::FutureExt as _;

use crate::{Cluster, clock};

impl Cluster {
    /// Health of the whole cluster: state, findings with the command that resolves each, and a row per node.
    ///
    /// Asks all members at the same time, for at most two seconds, so any node can answer, also without a quorum, during an
    /// election and before the cluster is founded. Members that do not answer have a row with the cause. Costs each
    /// member one small call.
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
        let survey = survey::ask(&self.0.monitor, &self.0.reporter).boxed().await;
        judge::judge(&survey, clock::unix_ms() / 1_000)
    }
}
