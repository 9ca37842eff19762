//! Metrics of a node for the recorder of another program.

use std::{borrow::Cow, collections::BTreeSet, time::Duration};

use metrics::{Label, counter, gauge};
use rivven_cluster::WeakCluster;
use rivven_types::MetricKind;

use super::{
    names::{METRICS, NODE_PROBLEM, NODE_READY},
    node,
};

/// Interval of reports: a third of the usual scrape interval.
const INTERVAL: Duration = Duration::from_secs(5);

/// Reports the state of a node to the recorder of the `metrics` facade, at once and then every 5 s. Ends when the last
/// [`Cluster`](rivven_cluster::Cluster) is dropped.
///
/// These are the series that `GET /metrics` computes for each scrape, such as `rivven_node_ready`. They have no label
/// for the node, so report one node per process. The recorder then has all series of a `rivven-node`.
///
/// Cancel safety: after the future is dropped, the series keep their last values.
pub async fn report_metrics(node: WeakCluster) {
    let mut problems = BTreeSet::new();
    while report(&node, &mut problems) {
        tokio::time::sleep(INTERVAL).await;
    }
    gauge!(NODE_READY).set(0);
}

/// Reports once. `problems` has the codes of the previous report. Returns `false` if the node is gone.
fn report(node: &WeakCluster, problems: &mut BTreeSet<Cow<'static, str>>) -> bool {
    let Some(cluster) = node.upgrade() else {
        return false;
    };
    let mut solved = std::mem::take(problems);
    for (name, label, value) in node::samples(&cluster) {
        let Some(metric) = METRICS.iter().find(|metric| metric.name == name) else {
            continue;
        };
        if let (NODE_PROBLEM, Some((_, code))) = (name, &label) {
            solved.remove(code);
            problems.insert(code.clone());
        }
        metric.describe();
        let labels = Vec::from_iter(label.map(|(key, value)| Label::new(key, value.into_owned())));
        if metric.kind == MetricKind::Counter {
            counter!(name, labels).absolute(value);
        } else {
            gauge!(name, labels).set(value as f64);
        }
    }
    // The facade cannot remove a series.
    for code in solved {
        gauge!(NODE_PROBLEM, "code" => code.into_owned()).set(0);
    }
    true
}
