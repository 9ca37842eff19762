//! Recorder for the `metrics` facade with bounded memory, rendered in the Prometheus text format.
//!
//! Counting uses only atomics, and only the series of topics, groups and peers are ever removed. Histograms have fixed
//! buckets, so they need no memory between scrapes.

pub(crate) mod facade;
pub(crate) mod names;
pub(crate) mod node;
mod series;
#[cfg(test)]
mod tests;
mod text;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit, set_global_recorder,
};
use tokio::time::Instant;

use self::{
    series::{Buckets, Series},
    text::{header, samples_text},
};

/// Maximum number of series. Further ones are not created, and counted as refused.
pub(crate) const MAX_SERIES: usize = 20_000;

/// Metrics with a series for each topic or group, which `rivven-log` and `rivven-group` register again in every report.
const PER_TOPIC_OR_GROUP: [&str; 3] = [
    "rivven_group_lag_records",
    "rivven_stream_lag_records",
    "rivven_stream_stored_bytes",
];

/// Maximum number of series of each of these metrics, so that they leave room for the others.
const MAX_TOPICS_OR_GROUPS: usize = MAX_SERIES / 4;

/// Time after its last report at which the series of a topic or group is removed.
const EXPIRY: Duration = Duration::from_mins(5);

/// The same time while a new series needs the room. Reports come at least once a minute.
const CROWDED_EXPIRY: Duration = Duration::from_secs(90);

/// Shortest pause between two searches for room, each of which visits all series of topics and groups.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Recorder of the metrics that libraries report to the `metrics` facade. Clones share their state.
///
/// Call [`MetricsRecorder::install`] before starting any library that reports metrics, because libraries take their
/// handles when they start. `GET /metrics` of [`AdminService`](crate::AdminService) and
/// [`HealthService`](crate::HealthService) returns the metrics of the installed recorder.
#[derive(Clone, Debug, Default)]
pub struct MetricsRecorder(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    refused: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// Help text and unit, by name.
    described: BTreeMap<String, (SharedString, Option<Unit>)>,
    /// Series by name, then by labels in the Prometheus format.
    series: BTreeMap<String, BTreeMap<String, Entry>>,
    count: usize,
    /// Time of the last search for room.
    searched: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    series: Series,
    /// Time of the last report of a topic or group.
    reported: Option<Instant>,
    /// Node that the series is about, if one of the node's libraries reports it.
    peer: Option<u64>,
}

impl State {
    /// Whether the metric `name` can have the series of another topic or group, if need be in place of one that is gone.
    fn makes_room(&mut self, name: &str, now: Instant) -> bool {
        let has_room = |state: &Self| state.series.get(name).map_or(0, BTreeMap::len) < MAX_TOPICS_OR_GROUPS;
        if !has_room(self) && self.searched.is_none_or(|at| now - at >= SEARCH_PAUSE) {
            self.searched = Some(now);
            self.remove_unreported(now, CROWDED_EXPIRY);
        }
        has_room(self)
    }

    /// Removes the series of the nodes that have left the cluster. The libraries drop all handles of such a peer. One
    /// series without a handle tells nothing, because rare events are counted without keeping one.
    fn remove_former_peers(&mut self) {
        let entries = self.series.values().flat_map(BTreeMap::values);
        let held = entries.filter(|entry| entry.series.has_handle());
        let current: BTreeSet<_> = held.filter_map(|entry| entry.peer).collect();
        for entries in self.series.values_mut() {
            let before = entries.len();
            entries.retain(|_, entry| entry.peer.is_none_or(|peer| current.contains(&peer)));
            self.count -= before - entries.len();
        }
    }

    /// Removes the series of topics and groups that were not reported for `expiry`.
    fn remove_unreported(&mut self, now: Instant, expiry: Duration) {
        for name in PER_TOPIC_OR_GROUP {
            if let Some(entries) = self.series.get_mut(name) {
                let before = entries.len();
                entries.retain(|_, entry| entry.reported.is_none_or(|at| now - at < expiry));
                self.count -= before - entries.len();
            }
        }
    }
}

/// Another recorder is already installed in this process. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another metrics recorder is installed in this process")]
pub struct RecorderInUse;

impl MetricsRecorder {
    /// Installs a new recorder for this process.
    ///
    /// # Errors
    /// [`RecorderInUse`].
    pub fn install() -> Result<Self, RecorderInUse> {
        let recorder = Self::default();
        set_global_recorder(recorder.clone()).map_err(|_| RecorderInUse)?;
        Ok(recorder)
    }

    /// All metrics in the Prometheus text format.
    #[must_use]
    pub fn render(&self) -> String {
        self.render_if(|_| true)
    }

    /// Like [`Self::render`], without the state of the node, which a scrape computes itself. The recorder has it too if
    /// the program runs [`report_metrics`](crate::report_metrics), and Prometheus refuses a series that appears twice.
    pub(crate) fn render_without_node(&self) -> String {
        let is_of_node = |name: &str| names::METRICS.iter().any(|metric| metric.name == name);
        self.render_if(|name| name == names::HTTP_REFUSED || !is_of_node(name))
    }

    fn render_if(&self, is_shown: impl Fn(&str) -> bool) -> String {
        let mut text = String::new();
        let mut state = self.state();
        state.remove_unreported(Instant::now(), EXPIRY);
        state.remove_former_peers();
        for (name, series) in state.series.iter().filter(|(name, _)| is_shown(name)) {
            let described = state.described.get(name).map(|(help, _)| &**help);
            let help = names::of_library(name).map(|metric| metric.help).or(described);
            family(name, help, series, &mut text);
        }
        let refused = self.0.refused.load(Ordering::Relaxed);
        text + &samples_text(&[(names::REFUSED, None, refused)])
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned state is consistent, because every change is a single insertion.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn describe(&self, name: &KeyName, unit: Option<Unit>, text: SharedString) {
        self.state().described.insert(plain(name.as_str()), (text, unit));
    }

    /// Series of `key`, created if it is missing; `None` if there is no room for it.
    fn series(&self, key: &Key, make: impl FnOnce(Option<Unit>) -> Series) -> Option<Series> {
        let name = plain(key.name());
        let labels = labels(key);
        let reported = PER_TOPIC_OR_GROUP.contains(&name.as_str()).then(Instant::now);
        let mut state = self.state();
        let known = state
            .series
            .get_mut(&name)
            .and_then(|entries| entries.get_mut(&labels));
        if let Some(known) = known {
            known.reported = reported;
            return Some(known.series.clone());
        }
        if reported.is_some_and(|now| !state.makes_room(&name, now)) || state.count >= MAX_SERIES {
            self.0.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let unit = state.described.get(&name).and_then(|(_, unit)| *unit);
        let made = make(unit);
        state.count += 1;
        let peer = key.labels().find(|label| label.key() == "peer");
        let peer = peer.filter(|_| names::of_library(&name).is_some());
        let peer = peer.and_then(|label| label.value().parse().ok());
        let same_name = state.series.entry(name).or_default();
        let series = made.clone();
        same_name.insert(
            labels,
            Entry {
                series,
                reported,
                peer,
            },
        );
        Some(made)
    }
}

impl Recorder for MetricsRecorder {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, unit, text);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, unit, text);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, unit, text);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match self.series(key, |_| Series::Counter(Arc::default())) {
            Some(Series::Counter(value)) => Counter::from_arc(value),
            Some(Series::Gauge(_) | Series::Histogram(_)) | None => Counter::noop(),
        }
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        match self.series(key, |_| Series::Gauge(Arc::default())) {
            Some(Series::Gauge(value)) => Gauge::from_arc(value),
            Some(Series::Counter(_) | Series::Histogram(_)) | None => Gauge::noop(),
        }
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let in_seconds = key.name().ends_with("_seconds");
        let make = |unit: Option<Unit>| {
            let times = in_seconds || unit.is_some_and(|unit| unit.is_time_based());
            Series::Histogram(Arc::new(Buckets::new(times)))
        };
        match self.series(key, make) {
            Some(Series::Histogram(buckets)) => Histogram::from_arc(buckets),
            Some(Series::Counter(_) | Series::Gauge(_)) | None => Histogram::noop(),
        }
    }
}

/// Writes all series of a name.
fn family(name: &str, help: Option<&str>, entries: &BTreeMap<String, Entry>, text: &mut String) {
    let Some(kind) = entries.values().next().map(|entry| entry.series.kind()) else {
        return;
    };
    header(name, help, kind, text);
    for (labels, entry) in entries {
        entry.series.render(name, labels, text);
    }
}

/// Replaces characters that Prometheus does not allow in names.
fn plain(name: &str) -> String {
    let allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    name.chars().map(|c| if allowed(c) { c } else { '_' }).collect()
}

/// Labels in the Prometheus format, without braces: `a="b",c="d"`.
fn labels(key: &Key) -> String {
    let pairs = key.labels().map(|label| {
        let value = label.value();
        let value = value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n");
        format!("{}=\"{value}\"", plain(label.key()))
    });
    pairs.collect::<Vec<_>>().join(",")
}
