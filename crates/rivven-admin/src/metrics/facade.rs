//! Metrics of a node for the recorder of another program.

use std::{collections::BTreeSet, time::Duration};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics::{describe, gauge};
use rivven_cluster::WeakCluster;
use rivven_types::MetricKind;
use std::borrow::Cow;

use super::{
    names::{self, METRICS, NODE_PROBLEM, NODE_READY},
    node,
};

/// Interval of reports: a third of the usual scrape interval.
const INTERVAL: Duration = Duration::from_secs(5);

/// Reports the state of a node to the recorder of the `metrics` facade, at once and then every 5 s. Ends when the last
/// [`Cluster`](rivven_cluster::Cluster) is dropped.
///
/// These are the series that `GET /metrics` computes for each scrape, such as `rivven_node_ready`. They have no label
/// for the node, so report one node per process. A recorder of `metrics` 0.25 then has all series of a `rivven-node`,
/// and so has one of `metrics` 0.24 inside a [`PrefixedRecorder`].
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
        describe(metric);
        let labels = label.as_slice();
        if metric.kind == MetricKind::Counter {
            metrics::Counter::register(module_path!(), name, labels).absolute(value);
        } else {
            metrics::Gauge::register(module_path!(), name, labels).set(value as f64);
        }
    }
    // The facade cannot remove a series.
    for code in solved {
        gauge!(NODE_PROBLEM, "code" => code).set(0);
    }
    true
}

/// Recorder that passes everything to another one, and adds the prefix `rivven_` to the metrics of the node's
/// libraries, as alert rules and dashboards expect. Other metrics keep their names.
///
/// It wraps a recorder of `metrics` 0.24. A recorder of `metrics` 0.25 needs no wrapper: its names have the prefix.
#[derive(Debug)]
pub struct PrefixedRecorder<R>(R);

impl<R> PrefixedRecorder<R> {
    /// Wraps `recorder`. Install the result before starting a node.
    pub const fn new(recorder: R) -> Self {
        Self(recorder)
    }
}

fn renamed(name: KeyName) -> KeyName {
    match names::of_library(name.as_str()) {
        Some(metric) => names::prefixed(metric.name).into(),
        None => name,
    }
}

fn with_key<T>(key: &Key, register: impl FnOnce(&Key) -> T) -> T {
    match names::of_library(key.name()) {
        Some(metric) => register(&Key::from_parts(names::prefixed(metric.name), key.labels())),
        None => register(key),
    }
}

impl<R: Recorder> Recorder for PrefixedRecorder<R> {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.0.describe_counter(renamed(name), unit, text);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.0.describe_gauge(renamed(name), unit, text);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.0.describe_histogram(renamed(name), unit, text);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        with_key(key, |key| self.0.register_counter(key, metadata))
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        with_key(key, |key| self.0.register_gauge(key, metadata))
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        with_key(key, |key| self.0.register_histogram(key, metadata))
    }
}
