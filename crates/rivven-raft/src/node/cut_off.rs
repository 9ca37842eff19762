//! Detects that a node receives none of the changes that its group may commit.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep_until},
};

use crate::{RaftStatus, status::StatusSource};

/// Interval at which the status of the node is read while watches wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time without a quorum or without progress after which a node counts as cut off. A quorum counts as lost only after
/// 2.5 s or more, so the two together outlast an election.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// Time without progress after which the watches of clients are better served by another node.
const STUCK_TIME: Duration = Duration::from_secs(1);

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

/// Observations that all watches of a node share. They outlast a dropped future, so a caller with a short timeout is
/// told too.
pub(crate) struct CutOff {
    source: Arc<StatusSource>,
    /// Time of the next check. Locked by the waiting watch that makes the checks.
    next_check: Mutex<Instant>,
    /// Result of the last check. Receivers are notified of each check that finds a stall.
    found: watch::Sender<Option<Stall>>,
}

struct Stall {
    cause: String,
    has_leader: bool,
    /// Applied index at which the stall began, and its time.
    since: (Option<u64>, Instant),
}

impl CutOff {
    pub(crate) fn new(source: Arc<StatusSource>) -> Self {
        Self {
            source,
            next_check: Mutex::new(Instant::now()),
            found: watch::Sender::new(None),
        }
    }

    /// Completes with the reason once the node has been cut off for [`GRACE`], but not before `earliest`.
    pub(crate) async fn detect(&self, earliest: Instant) -> String {
        self.until(|stall| Instant::now() >= earliest.max(stall.since.1 + GRACE))
            .await
    }

    /// Completes with the reason once clients should watch on another node.
    pub(crate) async fn suspect(&self) -> String {
        self.until(|stall| !stall.has_leader || stall.since.1.elapsed() >= STUCK_TIME)
            .await
    }

    async fn until(&self, is_due: impl Fn(&Stall) -> bool) -> String {
        let mut found = self.found.subscribe();
        let due = async {
            loop {
                // The sender is part of `self`.
                let _ = found.changed().await;
                if let Some(stall) = found.borrow().as_ref().filter(|stall| is_due(stall)) {
                    return stall.cause.clone();
                }
            }
        };
        tokio::select! {
            biased;
            cause = due => cause,
            never = self.check() => never,
        }
    }

    /// Checks the status at intervals, while no other watch does. Never returns.
    async fn check(&self) -> String {
        let mut next_check = self.next_check.lock().await;
        loop {
            sleep_until(*next_check).await;
            let now = Instant::now();
            let status = self.source.status();
            // Nothing is known about a time without checks.
            let is_continued = now < *next_check + GRACE;
            *next_check = now + CHECK_INTERVAL;
            self.found.send_if_modified(|found| {
                let since = found.take().map(|stall| stall.since);
                let since = since.filter(|(applied, _)| is_continued && *applied == status.applied_index);
                *found = stall_cause(&status).map(|cause| Stall {
                    cause: format!("node {} {cause}", status.node_id),
                    has_leader: without_leader(&status).is_none(),
                    since: since.unwrap_or((status.applied_index, now)),
                });
                found.is_some()
            });
        }
    }
}

fn stall_cause(status: &RaftStatus) -> Option<String> {
    // Nothing is committed without the only voter.
    if status.voters.iter().eq([&status.node_id]) {
        return None;
    }
    let committed = status.commit_index.unwrap_or(0);
    let applied = status.applied_index.unwrap_or(0);
    let behind = || format!("is stuck at log index {applied}, while {committed} is committed");
    without_leader(status).or_else(|| (committed > applied).then(behind))
}
