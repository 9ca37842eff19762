//! [`HandlerReport`]: how the calls of one method of a program have ended on this node.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use rivven_types::internal::lock;
use tokio::time::Instant;

use crate::metrics::HandlerMetrics;

/// Longest [`FailingHandler::last_error`] in bytes.
const MAX_ERROR_TEXT: usize = 256;

/// Calls of one method of a program that have ended on this node, since its start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandlerReport {
    /// Name of the method.
    pub name: &'static str,
    /// Calls that the handler has answered or failed.
    pub calls: u64,
    /// Calls that have ended with an error of the handler, with an answer that cannot be sent, or with a panic.
    pub failures: u64,
    /// Failures that were panics.
    pub panics: u64,
    /// Failures since the last answer; `None` if there are none.
    pub failing: Option<FailingHandler>,
}

/// Failures of a handler with no answer between them. They include each call whose handler runs on after its caller has
/// waited for 5 s or more.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailingHandler {
    /// Number of the failures.
    pub in_a_row: u64,
    /// Number of the panics among them.
    pub panics: u64,
    /// Time of the first one.
    pub since: Instant,
    /// Time of the last one.
    pub last: Instant,
    /// First 256 bytes of the last error. It may contain text of callers.
    pub last_error: String,
}

/// Counts of one method.
#[derive(Debug)]
pub(super) struct Outcomes {
    metrics: HandlerMetrics,
    answers: AtomicU64,
    /// Whether `failures.failing` is `Some`, so that an answer needs no lock.
    is_failing: AtomicBool,
    failures: Mutex<Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    all: u64,
    panics: u64,
    failing: Option<FailingHandler>,
}

impl Outcomes {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            metrics: HandlerMetrics::new(name),
            answers: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            failures: Mutex::default(),
        }
    }

    pub(super) fn answered(&self) {
        self.metrics.answered();
        self.answers.fetch_add(1, Ordering::Relaxed);
        if self.is_failing.load(Ordering::Relaxed) {
            let mut failures = lock(&self.failures);
            failures.failing = None;
            self.is_failing.store(false, Ordering::Relaxed);
        }
    }

    pub(super) fn failed(&self, error: &str) {
        self.metrics.unanswered("failed");
        self.add_failure(error, 0);
    }

    pub(super) fn panicked(&self, text: &str) {
        self.metrics.unanswered("panicked");
        self.add_failure(&format!("the handler has panicked: {text}"), 1);
    }

    /// Notes a handler that has outlasted a patient caller. Its call is counted when it ends.
    pub(super) fn hangs(&self) {
        let mut failures = lock(&self.failures);
        self.extend_row(
            &mut failures,
            "the handler has not ended while its caller waited",
            0,
        );
    }

    /// Counts a handler that was dropped before its end.
    pub(super) fn given_up(&self) {
        self.metrics.unanswered("given-up");
    }

    pub(super) fn report(&self, name: &'static str) -> HandlerReport {
        let failures = lock(&self.failures);
        HandlerReport {
            name,
            calls: self.answers.load(Ordering::Relaxed) + failures.all,
            failures: failures.all,
            panics: failures.panics,
            failing: failures.failing.clone(),
        }
    }

    fn add_failure(&self, error: &str, panics: u64) {
        let mut failures = lock(&self.failures);
        failures.all += 1;
        failures.panics += panics;
        self.extend_row(&mut failures, error, panics);
    }

    fn extend_row(&self, failures: &mut Failures, error: &str, panics: u64) {
        let now = Instant::now();
        let failing = failures.failing.get_or_insert_with(|| FailingHandler {
            in_a_row: 0,
            panics: 0,
            since: now,
            last: now,
            last_error: String::new(),
        });
        failing.in_a_row += 1;
        failing.panics += panics;
        failing.last = now;
        let (beginning, _) = error.split_at(error.floor_char_boundary(MAX_ERROR_TEXT));
        beginning.clone_into(&mut failing.last_error);
        self.is_failing.store(true, Ordering::Relaxed);
    }
}
