//! [`View`]: the nodes as seen by the controller at one moment, with their loads.

use std::collections::{BTreeMap, BTreeSet};

use rivven_settings::InSyncRule;
use rivven_types::NodeId;

use crate::{
    MAX_FLAPS, MAX_REBUILD_FLAPS, Node, NodeStatus, PartitionMap,
    cell::{Cell, Replica, Slot, condition::Crash},
    policy::{Liveness, Policy},
};

/// Role that a node can have for its partitions, derived from its liveness, status and weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    /// Alive and not leaving: may become a leader.
    Available,
    /// Alive, and leaving or slow: leads only partitions that no other node can lead.
    Leaving,
    /// Neither known to be alive nor known to be dead: keeps its partitions, unless it is leaving.
    Uncertain { leaving: bool },
    /// Dead, left or removed: not in sync, and leads nothing.
    Gone,
}

/// Properties of a node that affect its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeView {
    pub(super) availability: Availability,
    /// Replica under the registered start of the node.
    pub(super) replica: Replica,
    /// Whether its replicas must be rebuilt elsewhere.
    pub(super) lost: bool,
    /// Whether its lease has certainly expired.
    pub(super) expired: bool,
    /// Its last crash, which changes the needs of its partitions.
    crash: Option<Crash>,
}

impl NodeView {
    /// Whether the only difference to `before` is that the node may have failed. It then keeps its partitions and gains
    /// none, so no partition needs a change that needed none before.
    pub(super) fn is_only_suspected(self, before: Self) -> bool {
        let availability = Availability::Uncertain { leaving: false };
        before.availability == Availability::Available
            && self
                == Self {
                    availability,
                    ..before
                }
    }
}

/// Input of all decisions.
pub(super) struct View<'a> {
    pub(super) map: &'a PartitionMap,
    pub(super) policy: Policy,
    pub(super) now_ms: u64,
    members: &'a BTreeMap<NodeId, Liveness>,
    /// Nodes by slot.
    pub(super) seen: Vec<NodeView>,
    /// Leaderships of each node, including decided changes, by slot.
    leads: Vec<u64>,
    /// Replicas of each node, including decided changes, by slot.
    holds: Vec<u64>,
}

impl<'a> View<'a> {
    pub(super) fn new(
        map: &'a PartitionMap,
        (members, slow): (&'a BTreeMap<NodeId, Liveness>, &BTreeSet<NodeId>),
        policy: Policy,
        now_ms: u64,
    ) -> Self {
        let slots = 0..Slot::try_from(map.nodes.len()).unwrap_or(Slot::MAX);
        let loads = slots.map(|slot| map.loads.of(slot));
        let loads = loads.map(|load| (u64::from(load.leaders), u64::from(load.replicas)));
        let (leads, holds) = loads.unzip();
        let mut view = Self {
            map,
            policy,
            now_ms,
            members,
            seen: Vec::new(),
            leads,
            holds,
        };
        let nodes = (0..).zip(map.nodes.by_slot());
        view.seen = nodes
            .map(|(slot, node)| view.look(slot, node, slow.contains(&node.id())))
            .collect();
        view
    }

    fn look(&self, slot: Slot, node: &Node, is_slow: bool) -> NodeView {
        let liveness = self.liveness(node.id());
        let availability = availability(node, liveness, is_slow);
        let gone = availability == Availability::Gone;
        NodeView {
            availability,
            replica: self.map.nodes.current_replica(slot),
            lost: node.status == NodeStatus::Removed
                || node.weight() == 0
                || gone && self.is_rebuild_due(node),
            expired: liveness == Liveness::Left
                || node.status == NodeStatus::Removed
                || self.lease_is_over(node),
            crash: self.map.nodes.crash(slot),
        }
    }

    /// Whether a node has been down for so long that its replicas are rebuilt elsewhere.
    fn is_rebuild_due(&self, node: &Node) -> bool {
        let hold_ms = self.map.effective().rebuild_hold_ms() << node.flaps.min(MAX_REBUILD_FLAPS);
        node.status == NodeStatus::Down && self.now_ms.saturating_sub(node.since_ms) >= hold_ms
    }

    fn lease_is_over(&self, node: &Node) -> bool {
        let down = node.status == NodeStatus::Down;
        self.policy.lease_ms == 0 || down && self.now_ms.saturating_sub(node.since_ms) >= self.policy.lease_ms
    }

    pub(super) fn liveness(&self, node: NodeId) -> Liveness {
        self.members.get(&node).copied().unwrap_or(Liveness::Unknown)
    }

    pub(super) fn of(&self, slot: Slot) -> NodeView {
        let unknown = NodeView {
            availability: Availability::Gone,
            replica: Replica::default(),
            lost: true,
            expired: true,
            crash: None,
        };
        self.seen.get(usize::from(slot)).copied().unwrap_or(unknown)
    }

    /// Whether the replica was last in sync under the registered start of its node.
    pub(super) fn is_current(&self, replica: Replica) -> bool {
        self.of(replica.slot).replica == replica
    }

    /// Replicas that may lead if they are in sync or eligible, as bits of replica indexes.
    pub(super) fn intact(&self, cell: &Cell) -> u32 {
        match self.policy.in_sync {
            InSyncRule::Reported => cell.intact(&self.map.nodes),
            // Without data, a crash loses nothing.
            InSyncRule::LiveReplica => !cell.failed(&self.map.nodes),
        }
    }

    /// Whether the replica on a node must be rebuilt elsewhere: the node is lost, or the replica has been failed for
    /// `rebuild-hold-ms`.
    pub(super) fn is_lost(&self, cell: &Cell, slot: Slot) -> bool {
        let is_due = |at_ms| self.now_ms.saturating_sub(at_ms) >= self.map.effective().rebuild_hold_ms();
        self.of(slot).lost || cell.failed_at_ms(slot, &self.map.nodes).is_some_and(is_due)
    }

    /// Whether a leader has recently failed in the running process of a node. Its next one may fail too, so it waits as
    /// long as a node that flaps most.
    pub(super) fn has_failed_to_lead(&self, slot: Slot) -> bool {
        let failed = self.map.nodes.failed_lead(slot);
        // A time far in the future comes from a wrong clock; waiting for it could take forever.
        failed.is_some_and(|failed| {
            self.is_current(failed.by)
                && self.now_ms.abs_diff(failed.at_ms)
                    < self.map.effective().leader_return_hold_ms() << MAX_FLAPS
        })
    }

    /// Whether a node may be recorded as in sync under its current start.
    pub(super) fn confirms(&self, replica: Replica) -> bool {
        match self.of(replica.slot).availability {
            Availability::Available | Availability::Leaving => true,
            Availability::Uncertain { .. } | Availability::Gone => false,
        }
    }

    /// Leaderships of a node relative to its weight, without a unit.
    pub(super) fn leader_load(&self, slot: Slot) -> u64 {
        self.scaled(slot, self.leads.get(usize::from(slot)))
    }

    /// Replicas of a node relative to its weight, without a unit.
    pub(super) fn replica_load(&self, slot: Slot) -> u64 {
        self.scaled(slot, self.holds.get(usize::from(slot)))
    }

    fn scaled(&self, slot: Slot, count: Option<&u64>) -> u64 {
        let weight = self.weight(slot).max(1);
        // A million partitions times 2^30 fit easily into a u64.
        count.copied().unwrap_or(0) * (1 << 30) / weight
    }

    pub(super) fn weight(&self, slot: Slot) -> u64 {
        self.map.nodes.at(slot).map_or(1, |node| node.weight().into())
    }

    /// Subtracts the leader of a partition from the loads.
    pub(super) fn remove_leader(&mut self, cell: &Cell) {
        if let Some(replica) = cell.leader() {
            count(&mut self.leads, replica.slot, false);
        }
    }

    /// Adds a leadership to the loads.
    pub(super) fn add_leader(&mut self, slot: Slot) {
        count(&mut self.leads, slot, true);
    }

    /// Adds a replica to the loads.
    pub(super) fn add_replica(&mut self, slot: Slot) {
        count(&mut self.holds, slot, true);
    }
}

fn count(counts: &mut [u64], slot: Slot, more: bool) {
    if let Some(count) = counts.get_mut(usize::from(slot)) {
        *count = if more { *count + 1 } else { count.saturating_sub(1) };
    }
}

fn availability(node: &Node, liveness: Liveness, is_slow: bool) -> Availability {
    let leaving = is_slow || node.status == NodeStatus::Draining || node.weight() == 0;
    match (node.status, liveness) {
        (NodeStatus::Removed, _) | (_, Liveness::Dead | Liveness::Left) => Availability::Gone,
        (_, Liveness::Suspect | Liveness::Unknown) => Availability::Uncertain { leaving },
        (_, Liveness::Alive) if leaving => Availability::Leaving,
        (_, Liveness::Alive) => Availability::Available,
    }
}
