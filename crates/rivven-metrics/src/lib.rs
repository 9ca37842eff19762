//! Reports the metrics of the rivven crates to versions 0.24 and 0.25 of the `metrics` facade.
//!
//! Each version of that facade has a global recorder of its own, and an exporter listens to one version only. A handle
//! of this crate writes to both. It keeps the recorders that were installed when it was created.
//!
//! Version 0.24 gets each name as it is defined, because the dashboards of released programs use those names. Version
//! 0.25 gets each name with the prefix `rivven_`, as the provided alerts and dashboard expect.

use std::borrow::Cow;

use metrics::{IntoF64, Unit};
use rivven_types::{Metric, MetricKind};

/// Prefix of every name that version 0.25 gets.
const PREFIX: &str = "rivven_";

/// Name and value of a label.
type Label = (&'static str, Cow<'static, str>);

/// Creates a [`Counter`]: `counter!(NAME, "label" => value)`.
#[macro_export]
macro_rules! counter {
    ($name:expr $(, $label:expr => $value:expr)* $(,)?) => {
        $crate::Counter::register(module_path!(), $name, &[$(($label, $value.into())),*])
    };
}

/// Creates a [`Gauge`]: `gauge!(NAME, "label" => value)`.
#[macro_export]
macro_rules! gauge {
    ($name:expr $(, $label:expr => $value:expr)* $(,)?) => {
        $crate::Gauge::register(module_path!(), $name, &[$(($label, $value.into())),*])
    };
}

/// Creates a [`Histogram`]: `histogram!(NAME, "label" => value)`.
#[macro_export]
macro_rules! histogram {
    ($name:expr $(, $label:expr => $value:expr)* $(,)?) => {
        $crate::Histogram::register(module_path!(), $name, &[$(($label, $value.into())),*])
    };
}

/// Defines a handle that holds one handle of each version.
macro_rules! handle {
    ($(#[$doc:meta])* $handle:ident, $register:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        #[must_use = "a handle reports nothing until it is given a value"]
        pub struct $handle {
            v24: metrics::$handle,
            v25: metrics_0_25::$handle,
        }

        impl $handle {
            /// Registers a series with the current recorders. They may filter by `module`, the path of the caller.
            pub fn register(module: &'static str, name: &'static str, labels: &[Label]) -> Self {
                let v24 = metrics::with_recorder(|recorder| {
                    let labels = labels.iter().map(|(label, value)| metrics::Label::new(*label, value.clone()));
                    let key = metrics::Key::from_parts(name, Vec::from_iter(labels));
                    recorder.$register(&key, &metrics::Metadata::new(module, metrics::Level::INFO, Some(module)))
                });
                let v25 = metrics_0_25::with_recorder(|recorder| {
                    use metrics_0_25::{Key, Label, Level, Metadata};

                    let labels = labels.iter().map(|(label, value)| Label::new(*label, value.clone()));
                    let key = Key::from_parts(prefixed(name), Vec::from_iter(labels));
                    recorder.$register(&key, &Metadata::new(module, Level::INFO, Some(module)))
                });
                Self { v24, v25 }
            }
        }
    };
}

handle! {
    /// Handle of a number that only rises.
    Counter, register_counter
}

handle! {
    /// Handle of a number that rises and falls.
    Gauge, register_gauge
}

handle! {
    /// Handle of a distribution of values.
    Histogram, register_histogram
}

impl Counter {
    /// Adds `value`.
    #[inline]
    pub fn increment(&self, value: u64) {
        self.v24.increment(value);
        self.v25.increment(value);
    }

    /// Raises the counter to `value`.
    #[inline]
    pub fn absolute(&self, value: u64) {
        self.v24.absolute(value);
        self.v25.absolute(value);
    }
}

impl Gauge {
    /// Adds `value`.
    pub fn increment(&self, value: impl IntoF64) {
        let value = value.into_f64();
        self.v24.increment(value);
        self.v25.increment(value);
    }

    /// Subtracts `value`.
    pub fn decrement(&self, value: impl IntoF64) {
        let value = value.into_f64();
        self.v24.decrement(value);
        self.v25.decrement(value);
    }

    /// Replaces the value.
    pub fn set(&self, value: impl IntoF64) {
        let value = value.into_f64();
        self.v24.set(value);
        self.v25.set(value);
    }
}

/// Gauge that writes to this handle only, without a recorder.
impl From<metrics::Gauge> for Gauge {
    fn from(v24: metrics::Gauge) -> Self {
        let v25 = metrics_0_25::Gauge::noop();
        Self { v24, v25 }
    }
}

impl Histogram {
    /// Adds one observation. A `Duration` counts in seconds.
    pub fn record(&self, value: impl IntoF64) {
        let value = value.into_f64();
        self.v24.record(value);
        self.v25.record(value);
    }
}

/// Gives the current recorders the help text of `metric`.
pub fn describe(metric: &Metric) {
    describe_as(metric, None);
}

/// [`describe`] with a unit, which follows from the end of the name.
pub fn describe_with_unit(metric: &Metric) {
    let unit = if metric.name.ends_with("_seconds") {
        Unit::Seconds
    } else if metric.name.ends_with("_bytes_total") {
        Unit::Bytes
    } else {
        Unit::Count
    };
    describe_as(metric, Some(unit));
}

fn describe_as(&Metric { name, kind, help, .. }: &Metric, unit: Option<Unit>) {
    metrics::with_recorder(|recorder| match kind {
        MetricKind::Counter => recorder.describe_counter(name.into(), unit, help.into()),
        MetricKind::Gauge => recorder.describe_gauge(name.into(), unit, help.into()),
        MetricKind::Histogram => recorder.describe_histogram(name.into(), unit, help.into()),
    });
    let name = prefixed(name).into();
    let unit = unit.and_then(|unit| metrics_0_25::Unit::from_string(unit.as_str()));
    metrics_0_25::with_recorder(|recorder| match kind {
        MetricKind::Counter => recorder.describe_counter(name, unit, help.into()),
        MetricKind::Gauge => recorder.describe_gauge(name, unit, help.into()),
        MetricKind::Histogram => recorder.describe_histogram(name, unit, help.into()),
    });
}

fn prefixed(name: &'static str) -> Cow<'static, str> {
    match name.starts_with(PREFIX) {
        true => Cow::Borrowed(name),
        false => Cow::Owned([PREFIX, name].concat()),
    }
}

#[cfg(test)]
mod tests;
