//! Finalises [`BASE_LEVEL`] in a group that is below it: a new group, or one that was upgraded and never finalised.
//!
//! Every member supports that level, so the leader asks none of them, and a member that is down delays nothing. The
//! leader writes the level before any proposal. So no proposer needs to look at a level up to this one.
//!
//! A leader of release 0.1.5 does not finalise by itself, so a follower proposes the level to it.
//!
//! Attached groups are left alone: the level of the group that they are attached to decides what they may write.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use rivven_raft_client::{
    BASE_LEVEL, RIVVEN_FEATURE, submit::Proposer, system::SystemCommand, wire::ProposeResponse,
};
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    core::{CoreHandle, leader_lease::await_renewal},
    node::{Inner, sessions::SYSTEM_DEADLINE},
    wire::Freshness,
};

/// Interval between two attempts, unless the leader changes. A follower leaves its leader this time to act first.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until this node has applied the base level, or has stopped.
pub(crate) async fn reach_base_level(node: Weak<Inner>) {
    let Some(source) = node.upgrade().map(|node| Arc::clone(&node.source)) else {
        return;
    };
    let mut leaders = source.watch_leader();
    let mut has_waited = false;
    // The node is not held during the pause, so that dropping its last handle stops it.
    while let Some(held) = node.upgrade().filter(|node| node.is_below_base_level()) {
        leaders.mark_unchanged();
        match source.notified_leadership().leader {
            Some(leader) if leader == held.node_id => held.write_base_level_once().await,
            Some(_) if has_waited => held.propose_base_level().await,
            Some(_) | None => {}
        }
        drop(held);
        // The sender is part of `source`, so only the timeout can fail.
        has_waited = timeout(RETRY_INTERVAL, leaders.changed()).await.is_err();
    }
}

impl Inner {
    /// Whether the group still has to finalise the base level, by the entries that this node has applied. Never for a
    /// node that plays an older release in a test.
    pub(crate) fn is_below_base_level(&self) -> bool {
        self.shared.numbers().rivven_level < BASE_LEVEL
            && !self.shared.is_attached()
            && self.supported.get(RIVVEN_FEATURE) >= Some(&BASE_LEVEL)
    }

    /// Writes the base level as the leader, and waits until it is applied.
    ///
    /// # Errors
    /// Response to the proposals that wait for the level. None of them is written, so each can be repeated.
    pub(crate) async fn write_base_level(
        &self,
        raft: &CoreHandle,
        deadline: Instant,
    ) -> Result<(), ProposeResponse> {
        let not_done = |cause: String| ProposeResponse::Stopped { cause };
        let command = finalize(true)
            .to_log()
            .map_err(|error| not_done(error.to_string()))?;
        let write = async {
            let _permit = self.base_level_permit.lock().await;
            if !self.is_below_base_level() {
                return None;
            }
            await_renewal(&self.source, self.timing.lease(), deadline).await;
            raft.rounds.write(vec![command]).await?.responses.pop()
        };
        match timeout_at(deadline, write).await {
            _ if !self.is_below_base_level() => Ok(()),
            Ok(Some(ProposeResponse::Done { .. })) => Ok(()),
            Ok(Some(response @ ProposeResponse::NotLeader { .. })) => Err(response),
            Ok(_) | Err(_) => Err(not_done(format!(
                "no quorum has stored level {BASE_LEVEL} of feature `{RIVVEN_FEATURE}` yet"
            ))),
        }
    }

    async fn write_base_level_once(&self) {
        if let Ok(raft) = self.raft() {
            let deadline = Instant::now() + SYSTEM_DEADLINE;
            let _retried = self.write_base_level(&raft, deadline).await;
        }
    }

    /// Proposes the base level as a follower, unless this node has only not applied it yet.
    async fn propose_base_level(&self) {
        let is_current = self.catch_up(Freshness::Round, RETRY_INTERVAL).await.is_ok();
        if !is_current || !self.is_below_base_level() {
            return;
        }
        let command = finalize(false);
        if let Err(error) = <dyn Proposer>::submit_system(self, &command, SYSTEM_DEADLINE).await {
            tracing::debug!(node_id = self.node_id, %error, "could not finalise the base level; it is retried");
        }
    }
}

fn finalize(checked: bool) -> SystemCommand {
    SystemCommand::Finalize {
        feature: RIVVEN_FEATURE.to_owned(),
        level: BASE_LEVEL,
        checked,
    }
}
