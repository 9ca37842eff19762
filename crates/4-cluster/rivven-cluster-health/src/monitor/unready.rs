//! [`Unready`]: turns readiness checks that keep failing into a problem.

use std::{sync::Mutex, time::Duration};

use rivven_cluster_runtime::{Check, Problem, ProblemKind, status::Stage};
use rivven_types::internal::lock;
use tokio::time::Instant;

use crate::node_health::{self, Facts};

/// Time for which a node may be unready without a problem, as in its start.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// Time since which this node has not been ready.
#[derive(Debug, Default)]
pub(super) struct Unready(Mutex<Option<Instant>>);

impl Unready {
    /// Notes whether the node is ready. Returns the checks that fail, once it has not been for some time.
    pub(super) fn observe(&self, facts: &Facts) -> Vec<Check> {
        let mut failed = node_health::readiness(facts);
        failed.retain(|check| !check.ok);
        // A node that stops or waits for its founding has findings of its own.
        let is_expected = facts.stage != Stage::Up || facts.founding.is_err();
        let mut since = lock(&self.0);
        if failed.is_empty() || is_expected {
            *since = None;
            return Vec::new();
        }
        match since.get_or_insert_with(Instant::now).elapsed() >= REPORT_AFTER {
            true => failed,
            false => Vec::new(),
        }
    }
}

/// Problem that names the `failed` checks, if there are any.
pub(super) fn problem(failed: &[Check]) -> Option<Problem> {
    let causes = failed
        .iter()
        .map(|check| format!("its check `{}` fails: {}", check.name, check.detail));
    let causes = Vec::from_iter(causes).join(", and ");
    let cause = format!("this node is not ready, because {causes}");
    let remedy = "remove that cause";
    (!failed.is_empty()).then(|| Problem::new(ProblemKind::NodeNotReady, cause).with_remedy(remedy))
}
