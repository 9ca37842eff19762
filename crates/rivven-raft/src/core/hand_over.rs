//! Hands leadership over to a voter that has nearly all entries, so that the group is without a leader only briefly.

use std::time::Duration;

use openraft::{async_runtime::watch::WatchReceiver, errors::RaftError};
use rivven_raft_client::system::membership::Policy;
use rivven_types::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::{core::CoreHandle, runtime::clock::NodeInstant, types::TypeConfig};

/// Time that the leader waits for a moment in which the next leader lacks no entries. A node that lacks entries has
/// to sync them before its election. On a slow disk another voter could become a candidate before it.
const FULL_CATCH_UP_WAIT: Duration = Duration::from_millis(300);

/// Time without progress after which the leader no longer waits for the next one to store its backlog. Its own link may
/// be unable to carry it.
const BACKLOG_WAIT: Duration = Duration::from_secs(1);

/// Longest interval between two checks of the followers' progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Transfers leadership from `from`, the node of this core, to `to` once it has caught up. Returns `false` if it
/// has not by the deadline; then nothing was changed. Bulk proposals wait meanwhile, or `to` might never catch up.
///
/// # Errors
/// Reason why the node has stopped.
pub(crate) async fn hand_over(
    raft: &CoreHandle,
    (from, to): (NodeId, NodeId),
    deadline: Instant,
) -> Result<bool, String> {
    if to == from {
        return Ok(true);
    }
    let begun = <NodeInstant as openraft::Instant>::now();
    let content = Instant::now() + FULL_CATCH_UP_WAIT;
    // Only an answer to this heartbeat proves that `to` is reachable now, and that its disk works.
    let beat = raft.call(|raft| async move { raft.trigger().heartbeat().await });
    beat.await.map_err(|fatal| fatal.to_string())?;
    let mut metrics = raft.metrics();
    // Pause of bulk proposals, and the end of the log at its start.
    let mut paused = None;
    let mut progress = (None, Instant::now());
    loop {
        raft.demands.release(to);
        let (caught_up, leads) = {
            let metrics = metrics.borrow_and_update();
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&to).copied());
            let matched = matched.flatten().map(|id| id.index);
            let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(&to).copied());
            let answered = heard.flatten().is_some_and(|heard| *heard >= begun);
            let most = if Instant::now() < content {
                0
            } else {
                Policy::MAX_HAND_OVER_LAG
            };
            if answered && paused.is_none() {
                paused = Some((raft.pacing.flow.pause(), metrics.last_log_index));
            }
            if matched != progress.0 {
                progress = (matched, Instant::now());
            }
            let is_stuck = progress.1.elapsed() >= BACKLOG_WAIT;
            let has_backlog = paused.as_ref().is_none_or(|(_, end)| matched < *end && !is_stuck);
            let close = !has_backlog && is_close(matched, metrics.last_log_index, most);
            let leads = metrics.current_leader == Some(from);
            (close, leads)
        };
        if caught_up || !leads {
            break;
        }
        let next = deadline.min(Instant::now() + CHECK_INTERVAL);
        if Instant::now() >= deadline {
            return Ok(false);
        }
        if let Ok(Err(_ended)) = timeout_at(next, metrics.changed()).await {
            return Err("the node was stopped".into());
        }
    }
    let triggered = raft.call(move |raft| async move {
        raft.trigger().transfer_leader(to).await?;
        Ok::<_, RaftError<TypeConfig>>(())
    });
    triggered.await.map(|()| true).map_err(|fatal| fatal.to_string())
}

/// Returns whether a follower whose log matches up to `matched` lacks at most `most` entries of a log up to `last`.
fn is_close(matched: Option<u64>, last: Option<u64>, most: u64) -> bool {
    match (matched, last) {
        (_, None) => true,
        (None, Some(last)) => last < most,
        (Some(matched), Some(last)) => last.saturating_sub(matched) <= most,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_LAG: u64 = Policy::MAX_HAND_OVER_LAG;

    #[test]
    fn a_follower_is_close_when_it_lacks_few_entries() {
        let check = |matched, last, most, expected| {
            assert_eq!(is_close(matched, last, most), expected, "{matched:?} of {last:?}");
        };
        check(None, None, 0, true);
        check(None, Some(0), 0, false);
        check(None, Some(MAX_LAG), MAX_LAG, false);
        check(Some(1_000 - MAX_LAG), Some(1_000), MAX_LAG, true);
        check(Some(999 - MAX_LAG), Some(1_000), MAX_LAG, false);
        check(Some(999), Some(1_000), 0, false);
        check(Some(1_000), Some(1_000), 0, true);
    }
}
