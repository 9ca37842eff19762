//! [`Cluster::doctor`]: every member measures its disk, its network and its settings, and the results are judged together.

mod checks;
mod measure;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use rivven_transport::CallCtx;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

pub(crate) use self::measure::Instruments;
use self::measure::{AskMeasurements, Measurements, REQUEST};
use crate::{Cluster, HealthFinding, HealthState, clock, cluster_health::known};

/// Time limit of a node for all its measurements, which take about a second.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(6);

/// Result of [`Cluster::doctor`]. Also the JSON of the admin API, so fields are only added.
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
    /// Results with the measured values, the most important first. The code is the name of the check. A passed check has
    /// the state `healthy` and no command.
    pub checks: Vec<HealthFinding>,
}

impl Cluster {
    /// Measures every member and compares them: disk syncs against the election timeout, round trips and lost packets
    /// between nodes, clocks, socket buffers, certificates, name resolution, and settings that differ.
    ///
    /// Takes about a second, and at most 6 s if nodes do not answer. Each node writes 80 KiB to its data directory in 20
    /// synced steps, and makes 10 small calls to each of up to 16 other nodes. A node refuses further measurements
    /// meanwhile.
    pub async fn doctor(&self) -> Diagnosis {
        let (answers, health) = tokio::join!(self.measure_all().boxed(), self.health());
        let asked = self.node_id();
        let mut checks = checks::of(&answers, clock::unix_ms() / 1_000);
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
    async fn measure_all(&self) -> BTreeMap<NodeId, Result<Measurements, String>> {
        let (monitor, local) = (&self.0.monitor, self.node_id());
        let transport = &self.raft().context.transport;
        let others = known(monitor).into_iter().filter(|node| *node != local);
        let others = others.map(|node| async move {
            let ctx = CallCtx::timeout(MEASURE_TIMEOUT);
            let answer = transport
                .call::<AskMeasurements>(node, &REQUEST.to_owned(), ctx)
                .await;
            let answer = answer.map_err(|error| error.to_string());
            let read = answer.and_then(|text| {
                serde_json::from_str(&text).map_err(|error| format!("not understood: {error}"))
            });
            (node, read)
        });
        let own = tokio::time::timeout(MEASURE_TIMEOUT, self.0.instruments.measure(monitor));
        let (own, others) = tokio::join!(own, join_all(others));
        let own = match own {
            Ok(measured) => measured.map_err(|rejection| rejection.message),
            Err(_) => Err(format!("its disk did not answer within {MEASURE_TIMEOUT:?}")),
        };
        others.into_iter().chain([(local, own)]).collect()
    }
}
