//! `Cluster::health`: asks every member for a report, and judges the health of the whole cluster by the answers.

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
    ClusterHealth, FailureLimit, FailureTolerance, HealthFinding, HealthProblem, NodeHealth, PartitionHealth,
};
pub(crate) use self::{
    finding::nodes,
    findings::{certificate_finding, remaining},
    report::CertificateReport,
    survey::known,
};
pub use rivven_cluster_runtime::HealthState;

use futures_util::FutureExt as _;
use rivven_cluster_client::clock;

use crate::monitor::Monitor;

pub use self::report::Reporter;

/// Health of the whole cluster.
pub async fn health(monitor: &Monitor, reporter: &Reporter) -> ClusterHealth {
    let survey = survey::ask(monitor, reporter).boxed().await;
    judge::judge(&survey, clock::unix_ms() / 1_000)
}
