//! Liveness of the other nodes, as gossip and the connections of this node show it.

use std::{collections::BTreeMap, time::Duration};

use rivven_partition::{Liveness, PartitionState};
use rivven_swim::MemberState;
use rivven_transport::PeerStatus;
use rivven_types::NodeId;

use crate::context::Context;

impl Context {
    /// Liveness of all nodes in `state`, for placing replicas.
    pub fn liveness(&self, state: &PartitionState) -> BTreeMap<NodeId, Liveness> {
        let nodes = state.map().nodes().map(|node| node.registration.node);
        nodes.map(|node| (node, self.liveness_of(node))).collect()
    }

    /// Liveness according to gossip, or according to the connection if gossip does not know the node.
    pub fn liveness_of(&self, node: NodeId) -> Liveness {
        if node == self.local.node {
            return Liveness::Alive;
        }
        match self.swim.member(node).map(|view| view.state) {
            Some(MemberState::Alive) => Liveness::Alive,
            Some(MemberState::Suspect) => Liveness::Suspect,
            Some(MemberState::Dead) => Liveness::Dead,
            Some(MemberState::Left) => Liveness::Left,
            None if self.transport.status(node) == PeerStatus::Up => Liveness::Alive,
            None => Liveness::Unknown,
        }
    }

    /// Round trip of the connection to `node`; zero without one.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.transport
            .link(node)
            .map_or(Duration::ZERO, |link| link.round_trip)
    }

    /// Whether the node is alive, or only suspected: most suspicions are refuted within a second.
    pub fn may_be_alive(&self, node: NodeId) -> bool {
        matches!(self.liveness_of(node), Liveness::Alive | Liveness::Suspect)
    }
}
