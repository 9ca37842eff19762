//! Detects that a node receives none of the changes that its group may commit.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::{RaftStatus, status::StatusSource};

/// Interval at which a waiting watch looks at the status of its node.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time without a quorum or without progress after which a node counts as cut off. A quorum counts as lost only after
/// 2.5 s, so the two together outlast an election.
const GRACE: Duration = Duration::from_secs(3);

/// Reason why a node cannot serve requests that need the leader, as the rest of a sentence about the node.
pub(crate) fn without_leader(status: &RaftStatus) -> Option<String> {
    if let Some(cause) = status.stopped.as_ref().or(status.suspended.as_ref()) {
        return Some(format!("takes no part in Raft: {cause}"));
    }
    if !status.initialized {
        return Some("is not a member yet".into());
    }
    let cause = status.no_quorum.as_ref()?;
    Some(format!("has no quorum: {cause}"))
}

/// Observations of one watch. They outlast a dropped future, so a caller with a short timeout is told too.
#[derive(Debug)]
pub(crate) struct CutOff {
    next_check: Instant,
    /// Applied index at which the trouble began, and its time.
    since: Option<(Option<u64>, Instant)>,
}

impl CutOff {
    pub(crate) fn new() -> Self {
        Self {
            next_check: Instant::now() + CHECK_INTERVAL,
            since: None,
        }
    }

    /// Completes with the reason once the node has been cut off for [`GRACE`], and again after each further [`GRACE`].
    pub(crate) async fn detect(&mut self, source: &StatusSource) -> String {
        loop {
            sleep_until(self.next_check).await;
            let (now, status) = (Instant::now(), source.status());
            self.next_check = now + CHECK_INTERVAL;
            match (trouble(&status), self.since) {
                (None, _) => self.since = None,
                (Some(cause), Some((applied, since))) if applied == status.applied_index => {
                    if now >= since + GRACE {
                        self.since = None;
                        return format!("node {} {cause}", status.node_id);
                    }
                }
                (Some(_), _) => self.since = Some((status.applied_index, now)),
            }
        }
    }
}

fn trouble(status: &RaftStatus) -> Option<String> {
    // Nothing is committed without the only voter.
    if status.voters.iter().eq([&status.node_id]) {
        return None;
    }
    let (committed, applied) = (
        status.commit_index.unwrap_or(0),
        status.applied_index.unwrap_or(0),
    );
    let behind = || format!("is stuck at log index {applied}, while {committed} is committed");
    without_leader(status).or_else(|| (committed > applied).then(behind))
}
