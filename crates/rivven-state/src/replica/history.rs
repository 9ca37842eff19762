//! Finds out which commands may already have been acknowledged to callers. A restarted replica must replay these
//! commands before it serves local reads, and an operator is warned before skipping one of them.

use std::{fmt, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::{NodeId, transport::CallCtx};
use rivven_types::codes;
use tokio::time::{Instant, timeout_at};

use super::data::Replica;
use crate::{
    local::REPORT_TIMEOUT,
    wire::{AskAcknowledged, GroupId},
};

/// For this long after a node starts, local reads wait for a leader. The node learns from the leader how much of the
/// log it must replay before it serves reads.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Reason to warn an operator against skipping a command at which all replicas have stopped. Although the command fails
/// now, a node may have applied and acknowledged it earlier. Skipping the command would then lose an acknowledged
/// write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Risk {
    /// The named node may have applied the command earlier: before a crash, or with another build of the program.
    Applied(NodeId),
    Silent(NodeId),
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied(node) => write!(f, "node {node} may have acknowledged it and later commands"),
            Self::Silent(node) => write!(f, "node {node} does not answer, and may have acknowledged it"),
        }
    }
}

impl Replica {
    /// Saves on disk the highest index that this node may have acknowledged, so that the index survives a restart.
    pub(crate) async fn store_acknowledged(&self) {
        let local = Arc::clone(&self.local);
        self.local.blocking(move || local.acknowledged.write_file()).await;
    }

    /// Asks all members whether they may have acknowledged the command `index` or a later command. Returns `None` if no
    /// member can have done so.
    pub(super) async fn risk(&self, generation: u64, index: u64) -> Option<Risk> {
        let Some(cluster) = self.local.node.raft.get() else {
            return Some(Risk::Silent(self.local.me()));
        };
        let mut members = Vec::from_iter(cluster.members().nodes.into_keys());
        members.retain(|node| *node != self.local.me());
        let own = self.local.acknowledged.highest(generation);
        if own.is_none_or(|own| own >= index) {
            return Some(Risk::Applied(self.local.me()));
        }
        let asked = members
            .into_iter()
            .map(|node| self.risk_at(node, generation, index));
        join_all(asked).await.into_iter().flatten().min()
    }

    async fn risk_at(&self, node: NodeId, generation: u64, index: u64) -> Option<Risk> {
        let local = &self.local;
        if local.is_down(node) {
            return Some(Risk::Silent(node));
        }
        let context = &local.node.context;
        let request = GroupId {
            name: local.name.clone(),
            generation,
        };
        let ctx = CallCtx::timeout(REPORT_TIMEOUT + context.round_trip(node) * 4);
        let may_have_applied = match context
            .transport
            .call::<AskAcknowledged>(node, &request, ctx)
            .await
        {
            Ok(Some(highest)) => highest >= index,
            Err(error) if error.code() != codes::UNKNOWN_METHOD => return Some(Risk::Silent(node)),
            // The node cannot tell what it has acknowledged, because it still starts, or runs a program without
            // this state. If the node is a voter in the state's Raft group, it once held a replica, so assume that it
            // may have applied the command.
            Ok(None) | Err(_) => {
                let group = self.group.raft();
                group.is_none_or(|raft| raft.status().voters.contains(&node))
            }
        };
        may_have_applied.then_some(Risk::Applied(node))
    }

    /// Returns the index up to which a restarted replica must replay its log before it serves a local read. Such a read
    /// then sees every command that this node may have acknowledged before the restart.
    ///
    /// The index is never beyond the end of this node's own log, so the replica can reach it without a quorum.
    pub(super) async fn replay_end(&self, deadline: Instant) -> u64 {
        let local = &self.local;
        let highest = || local.acknowledged.highest(local.progress.borrow().generation);
        if highest().is_none() {
            let mut view = self.group.view.subscribe();
            let limit = deadline.min(local.started + START_TIMEOUT);
            drop(timeout_at(limit, view.wait_for(|view| view.start_index.is_some())).await);
        }
        highest().unwrap_or(u64::MAX).min(local.queue.end())
    }
}
