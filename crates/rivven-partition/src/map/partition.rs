//! [`Partition`]: read-only view of a partition.

use std::{fmt, ops::Range};

use rivven_types::NodeId;

use crate::{LeaderEpoch, MovePhase, PartitionEpoch, Position, Start, cell::Cell, nodes::Nodes};

/// Replicas, leader and epochs of a partition.
///
/// The replicas are distinct, and there is at least one. The in-sync replicas are a subset in the same order. The
/// leader is in sync. Both epochs only grow.
#[derive(Clone, Copy)]
pub struct Partition<'a> {
    nodes: &'a Nodes,
    cell: &'a Cell,
}

impl<'a> Partition<'a> {
    pub(crate) const fn new(nodes: &'a Nodes, cell: &'a Cell) -> Self {
        Self { nodes, cell }
    }

    /// Replicas in order of preference: the first one leads in normal operation. Replicas that are being added come
    /// last.
    pub fn replicas(self) -> impl ExactSizeIterator<Item = NodeId> + use<'a> {
        let nodes = self.nodes;
        self.cell.replicas().iter().map(|replica| nodes.id(replica.slot))
    }

    /// Replicas that have all acknowledged data. If the nodes of all are lost, the last in-sync ones stay recorded,
    /// since only they may lead again. Empty if those are [failed](Self::failed) or [unverified](Self::unverified).
    pub fn in_sync(self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.ids(self.cell.in_sync & self.cell.intact(self.nodes))
    }

    /// Starts that a leader must not acknowledge data without: the in-sync replicas, and unverified ones that it has
    /// not reported on since their crash.
    pub fn in_sync_starts(self) -> impl Iterator<Item = Start> + use<'a> {
        let nodes = self.nodes;
        let cell = self.cell;
        let recorded = cell.among(cell.in_sync & !cell.failed(nodes));
        recorded.filter_map(|replica| nodes.start_of(replica))
    }

    /// Replicas that may lead if no in-sync replica can: they left the in-sync set while fewer than
    /// `min-in-sync-replicas` were in sync, and nothing was acknowledged since.
    pub fn eligible(self) -> impl Iterator<Item = NodeId> + use<'a> {
        let nodes = self.nodes;
        let cell = self.cell;
        self.ids(cell.eligible() & cell.intact(nodes) & cell.bits(|replica| nodes.is_same_disk(replica)))
    }

    /// Replicas that were in sync or eligible when their process crashed, and may have lost data then. They are in sync
    /// again once their leader reports them. If no other replica can lead, the one with the greatest
    /// [`Position`](crate::Position) does.
    pub fn unverified(self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.ids(self.cell.unverified(self.nodes) & !self.cell.failed(self.nodes))
    }

    /// Unverified replicas whose storage is missing, or older than it was. The range goes from the position that a
    /// replica has to the one that its node knows as acknowledged; more may be missing, also if it is empty.
    ///
    /// Only an operator can elect such a replica, or one that ends before that range does.
    pub fn lacking(self) -> impl Iterator<Item = (NodeId, Range<Position>)> + use<'a> {
        let nodes = self.nodes;
        let cell = self.cell;
        cell.lacking(nodes).map(move |(slot, acknowledged)| {
            let stored = cell.position(slot, nodes).unwrap_or(Position::EMPTY);
            (nodes.id(slot), stored..acknowledged)
        })
    }

    /// Replicas that their node has reported as failed. They are neither in sync nor eligible until they are repaired
    /// or the node restarts.
    pub fn failed(self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.ids(self.cell.failed(self.nodes))
    }

    /// Failed replicas that have all acknowledged data, and are [eligible](Self::eligible) once they are repaired. Their
    /// failure, such as a disk that does not answer, has left their data intact.
    pub fn suspended(self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.ids(self.cell.suspended(self.nodes) & (self.cell.in_sync | self.cell.eligible()))
    }

    /// Whether the replica on `node` was in sync last, and no other one is: without it, acknowledged data may be lost.
    /// It may be failed or unverified.
    #[must_use]
    pub fn is_last_copy(self, node: NodeId) -> bool {
        self.ids(self.cell.in_sync).any(|recorded| recorded == node)
            && self.in_sync().all(|other| other == node)
    }

    fn ids(self, bits: u32) -> impl Iterator<Item = NodeId> + use<'a> {
        let nodes = self.nodes;
        self.cell.among(bits).map(|replica| nodes.id(replica.slot))
    }

    /// Leader, if an in-sync or eligible replica is alive.
    #[must_use]
    pub fn leader(self) -> Option<NodeId> {
        self.cell.leader().map(|replica| self.nodes.id(replica.slot))
    }

    /// Start of the leader.
    #[must_use]
    pub fn leader_start(self) -> Option<Start> {
        self.nodes.start_of(self.cell.leader()?)
    }

    /// Leader epoch. Grows with every change of the leader, including changes to no leader and to another start of the
    /// same node.
    #[must_use]
    pub const fn leader_epoch(self) -> LeaderEpoch {
        self.cell.leader_epoch
    }

    /// Partition epoch. Grows with every change.
    #[must_use]
    pub const fn partition_epoch(self) -> PartitionEpoch {
        self.cell.partition_epoch
    }

    /// Replicas being added. Their data is incomplete.
    pub fn adding(self) -> impl Iterator<Item = NodeId> + use<'a> {
        let nodes = self.nodes;
        self.cell.adding().map(|slot| nodes.id(slot))
    }

    /// Replicas to remove once all added ones are in sync.
    pub fn removing(self) -> impl Iterator<Item = NodeId> + use<'a> {
        let nodes = self.nodes;
        self.cell.removing().map(|slot| nodes.id(slot))
    }

    /// Phase of the partition's move, if any.
    #[must_use]
    pub fn move_phase(self) -> Option<MovePhase> {
        self.cell.moving().map(|moving| moving.phase)
    }

    /// Target replicas of a move, or of a completed one in a running rebalance.
    pub fn target(self) -> impl Iterator<Item = NodeId> + use<'a> {
        let nodes = self.nodes;
        let target = self.cell.moving().map_or(&[][..], |moving| &moving.target);
        target.iter().map(|slot| nodes.id(*slot))
    }

    /// Whether no earlier leader can still act: the previous one has released the partition, or its process is known to
    /// have ended. Otherwise the leader waits until its predecessor's lease has expired.
    #[must_use]
    pub const fn is_cleared(self) -> bool {
        self.cell.cleared
    }

    /// Whether the leader has released the partition that it was asked to hand over.
    #[must_use]
    pub fn is_released(self) -> bool {
        self.cell.hand_over().is_some_and(|asked| asked.released)
    }

    /// Next leader, while the current one has time to release the partition.
    #[must_use]
    pub fn hand_over_to(self) -> Option<NodeId> {
        self.cell.hand_over().map(|hand_over| self.nodes.id(hand_over.to))
    }
}

impl fmt::Debug for Partition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partition")
            .field("replicas", &self.replicas().collect::<Vec<_>>())
            .field("in_sync", &self.in_sync().collect::<Vec<_>>())
            .field("eligible", &self.eligible().collect::<Vec<_>>())
            .field("unverified", &self.unverified().collect::<Vec<_>>())
            .field("failed", &self.failed().collect::<Vec<_>>())
            .field("leader", &self.leader())
            .field("cleared", &self.is_cleared())
            .field("leader_epoch", &self.leader_epoch().0)
            .field("partition_epoch", &self.partition_epoch().0)
            .field("move_phase", &self.move_phase())
            .field("target", &self.target().collect::<Vec<_>>())
            .field("hand_over_to", &self.hand_over_to())
            .finish()
    }
}
