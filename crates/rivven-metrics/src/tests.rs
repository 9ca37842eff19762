//! Tests with a recorder of each version.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use super::*;

/// Recorder of either version, or one of its series. Notes all that it is told.
#[derive(Clone, Default)]
struct Notes {
    series: String,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Notes {
    fn note(&self, line: String) {
        self.lines.lock().unwrap().push(format!("{}{line}", self.series));
    }

    fn series(&self, name: &str, labels: String, target: &str) -> Arc<Self> {
        assert_eq!(target, module_path!());
        Arc::new(Self {
            series: format!("{name}{labels} "),
            lines: Arc::clone(&self.lines),
        })
    }
}

macro_rules! implement_recorder {
    ($version:ident) => {
        const _: () = {
            use $version::{Counter, Gauge, Histogram, Key, KeyName, Metadata, SharedString, Unit};

            fn series(notes: &Notes, key: &Key, metadata: &Metadata<'_>) -> Arc<Notes> {
                let labels = key
                    .labels()
                    .map(|label| format!(" {}={}", label.key(), label.value()));
                notes.series(key.name(), labels.collect(), metadata.target())
            }

            impl $version::Recorder for Notes {
                fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
                    self.note(format!("{} counter {unit:?} {help}", name.as_str()));
                }

                fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
                    self.note(format!("{} gauge {unit:?} {help}", name.as_str()));
                }

                fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
                    self.note(format!("{} histogram {unit:?} {help}", name.as_str()));
                }

                fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
                    Counter::from_arc(series(self, key, metadata))
                }

                fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
                    Gauge::from_arc(series(self, key, metadata))
                }

                fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
                    Histogram::from_arc(series(self, key, metadata))
                }
            }

            impl $version::CounterFn for Notes {
                fn increment(&self, value: u64) {
                    self.note(format!("+{value}"));
                }

                fn absolute(&self, value: u64) {
                    self.note(format!("={value}"));
                }
            }

            impl $version::GaugeFn for Notes {
                fn increment(&self, value: f64) {
                    self.note(format!("+{value}"));
                }

                fn decrement(&self, value: f64) {
                    self.note(format!("-{value}"));
                }

                fn set(&self, value: f64) {
                    self.note(format!("={value}"));
                }
            }

            impl $version::HistogramFn for Notes {
                fn record(&self, value: f64) {
                    self.note(format!("saw {value}"));
                }
            }
        };
    };
}

implement_recorder!(metrics);
implement_recorder!(metrics_0_25);

/// Checks that version 0.24 is told `expected`, and version 0.25 the same with one prefix in each name.
fn check(report: impl FnOnce(), expected: &[&str]) {
    let v24 = Notes::default();
    let v25 = Notes::default();
    metrics::with_local_recorder(&v24, || metrics_0_25::with_local_recorder(&v25, report));
    assert_eq!(*v24.lines.lock().unwrap(), expected);
    let prefixed = expected
        .iter()
        .map(|line| format!("rivven_{}", line.trim_start_matches("rivven_")));
    assert_eq!(*v25.lines.lock().unwrap(), Vec::from_iter(prefixed));
}

rivven_types::define_metrics! {
    SENT = "sent_bytes_total", Counter, &["peer", "class"], "Sent.";
    OPEN = "rivven_open", Gauge, &[], "Open.";
    WAIT = "wait_seconds", Histogram, &[], "Waited.";
}

#[test]
fn both_versions_get_every_value() {
    let report = || {
        counter!(SENT, "peer" => 2.to_string(), "class" => "raft").increment(3);
        counter!(SENT).absolute(9);
        let open = gauge!(OPEN);
        open.set(5);
        open.increment(2);
        open.decrement(1);
        histogram!(WAIT).record(Duration::from_millis(500));
    };
    let expected = [
        "sent_bytes_total peer=2 class=raft +3",
        "sent_bytes_total =9",
        "rivven_open =5",
        "rivven_open +2",
        "rivven_open -1",
        "wait_seconds saw 0.5",
    ];
    check(report, &expected);
}

#[test]
fn both_versions_get_every_description() {
    let expected = [
        "sent_bytes_total counter Some(Bytes) Sent.",
        "rivven_open gauge Some(Count) Open.",
        "wait_seconds histogram Some(Seconds) Waited.",
    ];
    check(|| METRICS.iter().for_each(describe_with_unit), &expected);
    check(|| describe(&METRICS[1]), &["rivven_open gauge None Open."]);
}
