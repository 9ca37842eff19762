//! [`Failures`]: the failed runs of a job on this node, with the pause and the problem that follow from them.

use std::{sync::Arc, time::Duration};

use rivven_cluster_runtime::{Problem, ProblemKind, context::Context};
use rivven_types::internal::Backoff;

/// First and longest time until a node competes again for a job that has ended there by itself.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Number of failures in a row that are a problem.
const MIN_FAILURES: u32 = 3;

/// Least time that a run must last, on any node, to show that the job works again.
const MIN_RECOVERY_TIME: Duration = Duration::from_secs(10);

/// Number of characters that are kept of the job's error.
const MAX_ERROR_CHARS: usize = 500;

/// Failures of a job since it has last worked. Dropping them ends their problem.
#[derive(Debug)]
pub(crate) struct Failures {
    context: Arc<Context>,
    name: String,
    in_a_row: u32,
    longest_run: Duration,
    pauses: Backoff,
}

impl Failures {
    pub(crate) fn new(context: &Arc<Context>, name: &str) -> Self {
        Self {
            context: Arc::clone(context),
            name: name.to_owned(),
            in_a_row: 0,
            longest_run: Duration::ZERO,
            pauses: Backoff::new(FIRST_PAUSE, MAX_PAUSE),
        }
    }

    /// Notes a run that has failed after the time `ran`.
    pub(crate) fn add(&mut self, error: &str, ran: Duration) {
        if self.in_a_row > 0 {
            self.pauses.grow();
        }
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.longest_run = self.longest_run.max(ran);
        if self.in_a_row >= MIN_FAILURES {
            let error = String::from_iter(error.chars().take(MAX_ERROR_CHARS));
            let cause = format!(
                "the job of the singleton {:?} keeps failing: {error:?}",
                self.name
            );
            let remedy = "remove the cause, or deploy a corrected program";
            self.report(Some(
                Problem::new(ProblemKind::SingletonFailing, cause).with_remedy(remedy),
            ));
        }
    }

    /// Notes that the job works.
    pub(crate) fn clear(&mut self) {
        if self.in_a_row >= MIN_FAILURES {
            self.report(None);
        }
        self.in_a_row = 0;
        self.longest_run = Duration::ZERO;
        self.pauses.reset();
    }

    /// Time until this node competes again, after a run that has ended by itself.
    pub(crate) const fn pause(&self) -> Duration {
        self.pauses.pause()
    }

    /// Time that a run must last to end these failures; `None` without any. A job that fails only after a while has to
    /// outlast that while.
    pub(crate) fn recovery_time(&self) -> Option<Duration> {
        (self.in_a_row > 0).then(|| MIN_RECOVERY_TIME.max(2 * self.longest_run))
    }

    fn report(&self, problem: Option<Problem>) {
        let key = format!("{}/{}", ProblemKind::SingletonFailing.code(), self.name);
        self.context.problems.set(key, problem);
    }
}

impl Drop for Failures {
    fn drop(&mut self) {
        self.clear();
    }
}
