//! Finds out whether a follower's leader still has a quorum.
//!
//! The answers to heartbeats tell a leader when a quorum last followed it (Raft dissertation, section 6.4.1). A
//! follower does not see them: a leader that is dead or cut off, or that reaches this follower but no quorum, stays
//! its last known leader, even across a restart. So every follower asks its leader, unless the answers to its
//! requests for a read index tell it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use rivven_transport_rpc::CallCtx;
use rivven_types::internal::Backoff;
use tokio::time::Instant;

use crate::{Role, node::Inner, status::TOLERANCE, wire::QuorumAge};

/// Interval of the requests to the leader.
const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval after a failed request, so that the node serves requests soon after the quorum is back.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Intervals of a learner after failed requests. Over a hundred learners must not slow an election down.
const LEARNER_RETRIES: Backoff = Backoff::new(RETRY_INTERVAL, ASK_INTERVAL);

/// Time limit for the leader's answer, unless the round trip needs more. Short, so that lost requests are repeated
/// before the quorum counts as lost.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

// One lost request must not make the quorum count as lost. The retry must end in time too.
const _: () = assert!(
    ASK_INTERVAL.as_millis() + RETRY_INTERVAL.as_millis() + 2 * ASK_TIMEOUT.as_millis()
        < TOLERANCE.as_millis()
);

/// Keeps the quorum state of [`RaftStatus`](crate::RaftStatus) up to date while the node runs.
pub(crate) async fn follow_quorum(node: Weak<Inner>) {
    let parts = |node: Arc<Inner>| (Arc::clone(&node.source), node.transport.ticks());
    let Some((source, ticks)) = node.upgrade().map(parts) else {
        return;
    };
    let mut leader = source.watch_leader();
    let mut retries = LEARNER_RETRIES;
    loop {
        // The node is not held during the pause, so that dropping its last handle stops it.
        let Some(held) = node.upgrade() else { return };
        leader.mark_unchanged();
        let found = ask(&held).await;
        let interval = match held.shared.is_attached() {
            true => held.timing.heartbeat(),
            false => ASK_INTERVAL,
        };
        drop(held);
        if found.is_ok() || source.notified_leadership().role != Role::Learner {
            retries.reset();
        }
        let mut pause = if found.is_ok() {
            interval
        } else {
            retries.advance()
        };
        source.learn_quorum(found);
        while tokio::select! {
            biased;
            // The sender is part of `source`, so this cannot fail.
            _ = leader.changed() => {
                retries.reset();
                false
            }
            () = source.quorum_reported.notified() => true,
            () = ticks.sleep(pause) => false,
        } {
            pause = interval;
        }
    }
}

/// Time when a quorum last confirmed the leader that this node follows.
async fn ask(node: &Inner) -> Result<Instant, String> {
    let asked = Instant::now();
    let ago = |age| {
        asked
            .checked_sub(age)
            .ok_or_else(|| "there was no quorum for a long time".to_owned())
    };
    let Some(leader) = node.leader().map_err(|down| down.to_string())? else {
        return Err("no leader is elected".into());
    };
    if leader == node.node_id {
        let age = node.source.quorum_age();
        return ago(age.ok_or("this node does not lead any more")?);
    }
    let timeout = node
        .transport
        .answer_timeout(leader, RETRY_INTERVAL)
        .max(ASK_TIMEOUT);
    let ctx = CallCtx::timeout(timeout);
    match node.transport.call::<QuorumAge>(leader, &(), ctx).await {
        Ok(Some(age)) => ago(Duration::from_millis(age)),
        Ok(None) => Err(format!(
            "node {leader}, the last known leader, does not lead any more"
        )),
        Err(error) => Err(format!("the last known leader does not answer: {error}")),
    }
}
