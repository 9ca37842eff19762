//! [`Metric`]: definition of a metric that a crate reports.

/// Name, kind, labels and description of a metric.
///
/// Each crate defines its metrics once, in a constant `METRICS`. The `HELP` and `TYPE` lines of `GET /metrics` and the
/// tables of the page `operating/metrics.md` are made from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// Name with its unit, such as `rivven_raft_write_seconds`.
    pub name: &'static str,
    /// Kind of its values.
    pub kind: MetricKind,
    /// Names of its labels.
    pub labels: &'static [&'static str],
    /// Description, a sentence.
    pub help: &'static str,
}

#[cfg(feature = "metrics")]
impl Metric {
    /// Gives the description to the recorder that is installed now.
    pub fn describe(&self) {
        match self.kind {
            MetricKind::Counter => metrics::describe_counter!(self.name, self.help),
            MetricKind::Gauge => metrics::describe_gauge!(self.name, self.help),
            MetricKind::Histogram => metrics::describe_histogram!(self.name, self.help),
        }
    }
}

/// Kind of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Number that only grows while the process runs.
    Counter,
    /// Number that grows and shrinks.
    Gauge,
    /// Number of values in each of several buckets, and their sum.
    Histogram,
}

impl MetricKind {
    /// Name in the Prometheus text format.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// Defines a constant with the name of each metric, and the list `METRICS` of all.
#[doc(hidden)]
#[macro_export]
macro_rules! define_metrics {
    ($($constant:ident = $name:literal, $kind:ident, $labels:expr, $help:literal;)*) => {
        $(pub(crate) const $constant: &str = $name;)*

        /// Metrics that this crate reports through the `metrics` facade.
        pub const METRICS: &[$crate::Metric] = &[$($crate::Metric {
            name: $constant,
            kind: $crate::MetricKind::$kind,
            labels: $labels,
            help: $help,
        }),*];
    };
}
