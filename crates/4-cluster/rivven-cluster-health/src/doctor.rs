//! `Cluster::doctor`: every member measures its disk, its network and its settings, and the results are judged
//! together.

mod backup_dir;
mod checks;
mod exposure;
mod file_system;
mod measure;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use rivven_cluster_runtime::HealthState;
use rivven_transport::CallCtx;
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use self::measure::{AskMeasurements, Measurements, REQUEST};
use crate::{
    HealthFinding,
    cluster_health::{Reporter, Users, health, known},
    monitor::Monitor,
};

pub use self::measure::Instruments;

/// Time limit of a node for all its measurements, which take about a second.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(6);

/// Result of `Cluster::doctor`. Also the JSON of the admin API, so fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Diagnosis {
    /// Worst state among [`Self::checks`].
    pub state: HealthState,
    /// Node that asked the others.
    pub asked: NodeId,
    /// Nodes that sent measurements.
    pub measured: Vec<NodeId>,
    /// Results with the measured values, the most important first. The code is the name of the check. A passed check
    /// has the state `healthy` and no command.
    pub checks: Vec<HealthFinding>,
}

/// Measures every member and compares them.
pub async fn doctor(monitor: &Monitor, reporter: &Reporter, instruments: &Instruments) -> Diagnosis {
    let (answers, health) = tokio::join!(
        measure_all(monitor, instruments).boxed(),
        health(
            monitor,
            reporter,
            Box::pin(async { Vec::new() }),
            Box::pin(async { None })
        )
    );
    let asked = monitor.context.local.node;
    let mut checks = checks::of(&answers, &Users::of(monitor), unix_ms() / 1_000);
    checks.extend(checks::gossip(health));
    // Checks of the same state keep their order.
    checks.sort_by_key(|check| (std::cmp::Reverse(check.state), check.command.is_empty()));
    let measured = answers.iter().filter(|(_, answer)| answer.is_ok());
    Diagnosis {
        state: checks.first().map_or(HealthState::Healthy, |first| first.state),
        asked,
        measured: measured.map(|(node, _)| *node).collect(),
        checks,
    }
}

/// Measurements of all members, or the reasons why there are none.
async fn measure_all(
    monitor: &Monitor,
    instruments: &Instruments,
) -> BTreeMap<NodeId, Result<Measurements, String>> {
    let local = monitor.context.local.node;
    let transport = &monitor.context.transport;
    let others = known(monitor).into_iter().filter(|node| *node != local);
    let others = others.map(|node| async move {
        let ctx = CallCtx::timeout(MEASURE_TIMEOUT);
        let answer = transport
            .call::<AskMeasurements>(node, &REQUEST.to_owned(), ctx)
            .await;
        let answer = answer.map_err(|error| error.to_string());
        let read = answer
            .and_then(|text| serde_json::from_str(&text).map_err(|error| format!("not understood: {error}")));
        (node, read)
    });
    let own = tokio::time::timeout(MEASURE_TIMEOUT, instruments.measure(monitor));
    let (own, others) = tokio::join!(own, join_all(others));
    let own = match own {
        Ok(measured) => measured.map_err(|rejection| rejection.message),
        Err(_) => Err(format!("its disk did not answer within {MEASURE_TIMEOUT:?}")),
    };
    others.into_iter().chain([(local, own)]).collect()
}
