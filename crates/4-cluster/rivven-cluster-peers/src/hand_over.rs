//! [`HandOver`]: transfers Raft leadership to another voter. The [`Reason`] for the transfer determines which voter is
//! chosen.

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

/// Interval at which a hand-over checks its connection to the successor.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Reason to transfer Raft leadership, ordered from least to most urgent. A drained, unfit or slow voter is not chosen
/// as the new leader, unless the variant says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// An operator has requested the transfer. The voter that is connected to the most nodes takes over.
    Requested,
    /// The leader is being drained. The new leader must be connected to at least as many nodes as the current leader,
    /// so that no node is cut off.
    Drained,
    /// The leader is shutting down. The voter that is connected to the most nodes is asked first. As a last resort, a
    /// drained or slow voter may take over.
    Stopping,
    /// Some running nodes cannot renew their leases, because they are cut off from the leader. The new leader must be
    /// connected to more nodes than the current leader.
    LinksCut,
    /// The leader's disk, process or network link performs clearly worse than those of most voters.
    Slow,
    /// The leader's round trip to a quorum is too long for the election timeout. The new leader must have a short round
    /// trip to a quorum.
    TooFar,
    /// The leader's disk hangs. Any voter may take over, even a drained voter.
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
    /// Whether some voters are able to lead, but all of them were ruled out because of their network links.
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

    /// Waits until this node has no connection to the node `to`. Then returns the error that aborts the leadership
    /// transfer to that node.
    async fn disconnected(&self, to: NodeId) -> rivven_raft::membership::TransferError {
        let begun = Instant::now();
        loop {
            self.context.pause(CHECK_INTERVAL).await;
            if self.context.transport.status(to) != PeerStatus::Up {
                let waited = begun.elapsed();
                return rivven_raft::membership::TransferError::Timeout { to, waited };
            }
        }
    }

    /// Whether `voter` would keep the leadership if it took over. It must be alive, and must not be drained, unfit or
    /// slow.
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
        // A transfer is urgent if clients are waiting for it, which is the case for `LinksCut` and all higher reasons.
        // If the chosen successor disconnects during an urgent transfer, try the next successor at once.
        let is_urgent = reason >= Reason::LinksCut;
        for to in self.successors {
            if is_urgent {
                tracing::warn!(
                    node_id,
                    to,
                    ?reason,
                    "handing over Raft leadership to a node that can serve better"
                );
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
            tracing::info!(node_id, to, ?reason, %error, "Raft leadership was not handed over");
            result.failures.push((to, error));
        }
        result
    }
}
