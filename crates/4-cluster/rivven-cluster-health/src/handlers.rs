//! Turns handlers of the program that keep failing into the problem `handler-failing`.
//!
//! An error may be the caller's fault, so errors count only while no call succeeds. A panic is always the program's, so
//! panics count between successful calls too.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rivven_cluster_runtime::{Problem, ProblemKind, context::Context};
use rivven_transport::{HandlerReport, Router};
use tokio::time::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Number of failures without a success between them that are a problem, and the time for which none may succeed.
const MIN_FAILURES: u64 = 10;
const MIN_FAILING_TIME: Duration = Duration::from_secs(3);

/// Number of panics that are a problem.
const MIN_PANICS: u64 = 3;

/// Time without a failure after which the problem ends, even if no call has succeeded.
const QUIET_TIME: Duration = Duration::from_secs(30);

/// Observes the handlers of `router`. Never returns.
pub async fn observe(router: Router, context: Arc<Context>) {
    let kind = ProblemKind::HandlerFailing;
    let mut histories = BTreeMap::<&str, History>::new();
    loop {
        context.pause(SAMPLE_INTERVAL).await;
        for report in router.handler_reports() {
            let name = report.name;
            let history = histories.entry(name).or_default();
            let cause = history.cause(&report, Instant::now());
            // The first cause stays, because each new message is logged.
            if history.is_reported != cause.is_some() {
                history.is_reported = cause.is_some();
                let remedy = "remove the cause, or deploy a corrected program";
                let problem = cause.map(|cause| Problem::new(kind, cause).with_remedy(remedy));
                context.problems.set(format!("{}/{name}", kind.code()), problem);
            }
        }
    }
}

/// Past of one handler.
#[derive(Debug, Default)]
struct History {
    /// Number of all its panics at the last sample.
    panics: u64,
    /// Number of panics since the last quiet time.
    recent_panics: u64,
    last_panic: Option<Instant>,
    is_reported: bool,
}

impl History {
    /// Takes a sample. Returns the cause of a problem, if the handler has one.
    fn cause(&mut self, report: &HandlerReport, now: Instant) -> Option<String> {
        let is_recent = |time: Instant| now.duration_since(time) < QUIET_TIME;
        if !self.last_panic.is_some_and(is_recent) {
            self.recent_panics = 0;
        }
        if report.panics > self.panics {
            self.recent_panics += report.panics - self.panics;
            self.last_panic = Some(now);
        }
        self.panics = report.panics;

        let name = report.name;
        let failing = report.failing.as_ref().filter(|failing| {
            let has_lasted = now.duration_since(failing.since) >= MIN_FAILING_TIME;
            let is_series = (failing.in_a_row >= MIN_FAILURES && has_lasted) || failing.panics >= MIN_PANICS;
            is_series && is_recent(failing.last)
        });
        match failing {
            Some(failing) => Some(format!(
                "every call of {name:?} fails in its handler, such as with {:?}",
                failing.last_error
            )),
            None => (self.recent_panics >= MIN_PANICS)
                .then(|| format!("the handler of {name:?} keeps panicking, as the log shows")),
        }
    }
}
