//! `Cluster::health`: asks every member for a report, and judges the health of the whole cluster by the answers.

mod actions;
mod built_in;
mod credentials;
mod debug_info;
mod finding;
mod findings;
mod group;
mod judge;
mod partitions;
mod report;
mod room;
mod services;
mod survey;
#[cfg(test)]
mod tests;
mod types;
mod users;

pub use self::debug_info::{DebugInfo, NodeDebugInfo, debug_info, serve_config};
pub use self::types::{
    ClusterHealth, FailureLimit, FailureTolerance, HealthFinding, NodeHealth, PartitionHealth,
};
pub(crate) use self::{
    credentials::Credentials,
    finding::{nodes, remaining},
    findings::{
        certificate_finding,
        settings::{Difference, differences},
    },
    report::CertificateReport,
    survey::known,
    users::Users,
};
pub use rivven_cluster_runtime::HealthState;

use std::collections::BTreeSet;

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_partition::{NodeProgress, PlanSizes};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::NodeId;
use tokio::time::timeout;

use crate::monitor::Monitor;

pub use self::report::Reporter;

/// Health of the whole cluster. Awaits the `plan` of a rebalance only if a node lacks room.
pub async fn health(
    monitor: &Monitor,
    reporter: &Reporter,
    progress: BoxFuture<'_, Vec<NodeProgress>>,
    plan: BoxFuture<'_, Option<PlanSizes>>,
) -> ClusterHealth {
    let progress = timeout(survey::ASK_TIMEOUT, progress);
    let (mut survey, progress) = tokio::join!(survey::ask(monitor, reporter).boxed(), progress);
    survey.progress = progress.unwrap_or_default();
    if room::is_short(&survey) {
        survey.plan = plan.await;
    }
    survey.of_services = services::judge(monitor, &survey).boxed().await;
    judge::judge(&survey, unix_ms() / 1_000)
}

/// Nodes that cannot stand in for one that stops. [`FailureTolerance`] counts them as failed already.
pub async fn impaired(monitor: &Monitor, reporter: &Reporter) -> BTreeSet<NodeId> {
    let survey = survey::ask(monitor, reporter).boxed().await;
    let mut group = group::Group::of(&survey);
    findings::of(&survey, group.as_mut(), unix_ms() / 1_000);
    // A node that the others refuse judges none of them, and none answers it.
    let absent = survey.answers.keys().filter(|node| !survey.takes_part(**node));
    let impaired = group.into_iter().flat_map(|group| group.impaired);
    absent.copied().chain(impaired).collect()
}
