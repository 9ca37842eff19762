//! [`Nodes`]: the node table. [`Loads`]: replicas and leaders per node.

mod marks;

use std::{collections::BTreeMap, sync::Arc};

use rivven_types::NodeId;

use crate::{
    Node, Start,
    cell::{
        Cell, Replica, Slot,
        condition::{Crash, FailedLead},
    },
};

/// Nodes in order of their first registration, which determines their permanent slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Nodes {
    nodes: Vec<Arc<Node>>,
    /// Node ids by slot, for fast lookups.
    ids: Vec<NodeId>,
    slots: BTreeMap<NodeId, Slot>,
    /// Last crash of each node that has reported one.
    crashes: BTreeMap<Slot, Crash>,
    /// Last failure of a leader on each node that has had one.
    failed_leads: BTreeMap<Slot, FailedLead>,
}

impl Nodes {
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn slot(&self, node: NodeId) -> Option<Slot> {
        self.slots.get(&node).copied()
    }

    pub(crate) fn id(&self, slot: Slot) -> NodeId {
        self.ids.get(usize::from(slot)).copied().unwrap_or(0)
    }

    pub(crate) fn at(&self, slot: Slot) -> Option<&Node> {
        self.nodes.get(usize::from(slot)).map(|node| &**node)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Node> {
        self.at(self.slot(node)?)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Node> {
        let slot = self.slot(node)?;
        self.nodes.get_mut(usize::from(slot)).map(Arc::make_mut)
    }

    /// Adds a new node. Returns `None` if the table is full or the id is known.
    pub(crate) fn push(&mut self, node: Node) -> Option<Slot> {
        let slot = Slot::try_from(self.nodes.len()).ok()?;
        if self.slots.contains_key(&node.id()) {
            return None;
        }
        self.slots.insert(node.id(), slot);
        self.ids.push(node.id());
        self.nodes.push(Arc::new(node));
        Some(slot)
    }

    /// Nodes in order of their slots.
    pub(crate) fn by_slot(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.iter().map(|node| &**node)
    }

    /// Nodes in order of their ids.
    pub(crate) fn by_id(&self) -> impl Iterator<Item = &Node> {
        self.slots.values().filter_map(|slot| self.at(*slot))
    }

    /// Replica of a node under its current start.
    pub(crate) fn current_replica(&self, slot: Slot) -> Replica {
        let node = self.at(slot);
        let boot = node.map_or(0, |node| node.registration.boot_epoch.0);
        Replica {
            slot,
            instance: node.map_or(0, |node| u16::try_from(node.former.len()).unwrap_or(u16::MAX)),
            boot: u32::try_from(boot).unwrap_or(u32::MAX),
        }
    }

    /// Whether the replica was last in sync on the node's current data directory.
    pub(crate) fn is_same_disk(&self, replica: Replica) -> bool {
        let instance = self.at(replica.slot).map(|node| node.former.len());
        instance == Some(usize::from(replica.instance))
    }

    pub(crate) fn set_crash(&mut self, crash: Crash) {
        self.crashes.insert(crash.restart.slot, crash);
    }

    pub(crate) fn crash(&self, slot: Slot) -> Option<Crash> {
        self.crashes.get(&slot).copied()
    }

    pub(crate) fn set_failed_lead(&mut self, failed: FailedLead) {
        self.failed_leads.insert(failed.by.slot, failed);
    }

    pub(crate) fn failed_lead(&self, slot: Slot) -> Option<FailedLead> {
        self.failed_leads.get(&slot).copied()
    }

    pub(crate) fn failed_leads(&self) -> impl Iterator<Item = FailedLead> {
        self.failed_leads.values().copied()
    }

    pub(crate) fn crashes(&self) -> impl Iterator<Item = Crash> {
        self.crashes.values().copied()
    }

    /// Whether the node has crashed since the start under which the replica is recorded.
    pub(crate) fn is_unverified(&self, replica: Replica) -> bool {
        self.crash(replica.slot)
            .is_some_and(|crash| crash.affects(replica))
    }

    /// Start under which the replica was last in sync.
    pub(crate) fn start_of(&self, replica: Replica) -> Option<Start> {
        let node = self.at(replica.slot)?;
        let former = node.former.get(usize::from(replica.instance)).copied();
        Some(Start {
            node: node.id(),
            instance: former.unwrap_or(node.registration.instance),
            boot_epoch: rivven_types::BootEpoch(replica.boot.into()),
        })
    }
}

/// Number of replicas and leaderships of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) replicas: u32,
    pub(crate) leaders: u32,
}

/// Loads by slot. Updated with every change, so that they need not be counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Loads(Vec<Load>);

impl Loads {
    pub(crate) fn of(&self, slot: Slot) -> Load {
        self.0.get(usize::from(slot)).copied().unwrap_or_default()
    }

    pub(crate) fn add_node(&mut self) {
        self.0.push(Load::default());
    }

    /// Adds the replicas and the leader of a partition.
    pub(crate) fn add(&mut self, cell: &Cell) {
        self.change(cell, u32::saturating_add);
    }

    /// Subtracts the replicas and the leader of a partition.
    pub(crate) fn remove(&mut self, cell: &Cell) {
        self.change(cell, u32::saturating_sub);
    }

    fn change(&mut self, cell: &Cell, op: fn(u32, u32) -> u32) {
        for replica in cell.replicas() {
            if let Some(load) = self.0.get_mut(usize::from(replica.slot)) {
                load.replicas = op(load.replicas, 1);
            }
        }
        if let Some(load) = cell
            .leader()
            .and_then(|replica| self.0.get_mut(usize::from(replica.slot)))
        {
            load.leaders = op(load.leaders, 1);
        }
    }
}
