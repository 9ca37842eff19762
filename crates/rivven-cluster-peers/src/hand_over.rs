//! [`HandOver`]: moves Raft leadership to the voter that suits a [`Reason`] best.

use std::time::Duration;

use rivven_cluster_runtime::TransferError;
use rivven_partition::NodeStatus;
use rivven_transport::PeerStatus;
use rivven_types::NodeId;
use tokio::time::Instant;

use crate::{
    links::{as_well_connected, best_first, better_connected, near_a_quorum},
    peers::Peers,
};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::fitness::give_way";

/// Interval at which a hand-over checks its connection to the successor.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Reason to look for another Raft leader, the most urgent last. A successor is neither drained, unfit nor slow, unless the
/// reason says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// An operator asks for it. The voter with most links takes over.
    Requested,
    /// The leader is drained. Only a voter with as many links takes over, so that no node is cut off.
    Drained,
    /// The leader stops. The voter with most links takes over; a drained one if no other does.
    Stopping,
    /// Nodes that run cannot renew their leases with the leader. Only a voter with more links takes over.
    LinksCut,
    /// The disk, the process or the link of the leader is clearly worse than those of most voters.
    Slow,
    /// Round trips from the leader to a quorum are too long for the election timeout. Only a near voter takes over.
    TooFar,
    /// The disk of the leader hangs. Even a drained voter is better.
    DiskHung,
}

/// Planned transfer of Raft leadership.
#[derive(Debug)]
#[must_use = "`run` transfers the leadership"]
pub struct HandOver<'a> {
    peers: &'a Peers,
    reason: Reason,
    /// Voters that are asked to take over, the best first.
    pub successors: Vec<NodeId>,
    /// Whether some voters could lead, but none of them has good enough links.
    pub is_blocked_by_links: bool,
}

/// Result of a [`HandOver`].
#[derive(Debug, Default)]
pub struct HandedOver {
    /// New leader.
    pub to: Option<NodeId>,
    /// Successors that did not take over, with the causes.
    pub failures: Vec<(NodeId, TransferError)>,
}

impl Peers {
    /// Chooses the successors of `leader` among the other voters that may be alive.
    pub async fn hand_over(&self, leader: NodeId, reason: Reason) -> HandOver<'_> {
        let voters = self
            .raft
            .get()
            .map(|node| node.status().voters)
            .unwrap_or_default();
        let others = voters
            .into_iter()
            .filter(|voter| *voter != leader && self.may_be_alive(*voter));
        self.hand_over_among(others.collect(), leader, reason).await
    }

    /// Chooses the successors of `leader` among `voters`.
    pub(crate) async fn hand_over_among(
        &self,
        voters: Vec<NodeId>,
        leader: NodeId,
        reason: Reason,
    ) -> HandOver<'_> {
        let (willing, unwilling): (Vec<_>, Vec<_>) = voters
            .into_iter()
            .partition(|voter| self.keeps_leadership(*voter));
        let has_willing = !willing.is_empty();
        let successors = match reason {
            Reason::Requested | Reason::Slow => best_first(self, willing).await,
            Reason::Drained => as_well_connected(self, leader, willing).await,
            Reason::Stopping => [best_first(self, willing).await, unwilling].concat(),
            Reason::LinksCut => better_connected(self, willing).await,
            Reason::TooFar => near_a_quorum(self, willing).await,
            Reason::DiskHung => [willing, unwilling].concat(),
        };
        HandOver {
            peers: self,
            reason,
            is_blocked_by_links: has_willing && successors.is_empty(),
            successors,
        }
    }

    /// Error for a transfer to `to`, once this node has no connection to it.
    async fn disconnected(&self, to: NodeId) -> rivven_raft::TransferError {
        let begun = Instant::now();
        loop {
            self.context.pause(CHECK_INTERVAL).await;
            if self.context.transport.status(to) != PeerStatus::Up {
                let waited = begun.elapsed();
                return rivven_raft::TransferError::Timeout { to, waited };
            }
        }
    }

    /// Whether `voter` would stay the leader: it lives, and is neither drained, unfit nor slow.
    fn keeps_leadership(&self, voter: NodeId) -> bool {
        let status = self.published.read(|state| Some(state.map().node(voter)?.status));
        self.may_be_alive(voter)
            && !self.report(voter).rank.is_avoided
            && !matches!(status, Some(NodeStatus::Draining | NodeStatus::Down))
    }
}

impl HandOver<'_> {
    /// Asks one successor after the other, until one has taken over.
    pub async fn run(self) -> HandedOver {
        let raft = &self.peers.raft;
        let reason = self.reason;
        let mut result = HandedOver::default();
        let node_id = self.peers.context.local.node;
        // With these reasons clients wait, so a successor that loses its connection is given up at once.
        let is_urgent = reason >= Reason::LinksCut;
        for to in self.successors {
            if is_urgent {
                tracing::warn!(target: LOG_TARGET, node_id, to, ?reason, "handing over Raft leadership to a node that can serve better");
            }
            let transferred = match raft.running() {
                Ok(node) => tokio::select! {
                    biased;
                    transferred = node.transfer_leader(to) => transferred.map_err(TransferError::from),
                    error = self.peers.disconnected(to), if is_urgent => Err(error.into()),
                },
                Err(cause) => Err(TransferError::NotReady { cause }),
            };
            let Err(error) = transferred else {
                result.to = Some(to);
                break;
            };
            tracing::info!(target: LOG_TARGET, node_id, to, ?reason, %error, "Raft leadership was not handed over");
            result.failures.push((to, error));
        }
        result
    }
}
