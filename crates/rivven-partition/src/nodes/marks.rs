//! Condition of the replicas of one partition. Sets of replicas are bits of their indexes.

use std::mem::discriminant;

use crate::{
    cell::{Cell, Condition, Mark, Replica, Slot, all},
    ids::position::Position,
    nodes::Nodes,
};

impl Cell {
    /// Adds a mark, in place of one of the same kind about the same replica.
    pub(crate) fn mark(&mut self, by: Replica, condition: Condition) {
        let mark = Mark { by, condition };
        self.change_extra(
            |extra| match extra.marks.iter_mut().find(|known| known.is_like(mark)) {
                Some(known) => *known = mark,
                None => extra.marks.push(mark),
            },
        );
    }

    pub(crate) fn retain_marks(&mut self, keep: impl Fn(&Mark) -> bool) {
        if !self.marks().is_empty() {
            self.change_extra(|extra| extra.marks.retain(keep));
        }
    }

    /// Drops the marks that no longer hold.
    pub(crate) fn drop_outdated_marks(&mut self, nodes: &Nodes) {
        if self.marks().is_empty() {
            return;
        }
        let holding: Vec<Mark> = self.holding(nodes).map(|(_, mark)| mark).collect();
        self.retain_marks(|mark| holding.contains(mark));
    }

    pub(crate) fn marks(&self) -> &[Mark] {
        self.extra.as_ref().map_or(&[], |extra| &extra.marks)
    }

    /// Marks that hold, each with the index of its replica.
    fn holding(&self, nodes: &Nodes) -> impl Iterator<Item = (usize, Mark)> {
        self.marks().iter().filter_map(|mark| {
            let by = mark.by;
            let at = self.index_of(mark.by.slot)?;
            let is_current = by == nodes.current_replica(by.slot);
            let holds = match mark.condition {
                Condition::Stored(_) | Condition::Lacks(_) => {
                    let is_latest = nodes.crash(by.slot).is_some_and(|crash| crash.restart == by);
                    is_latest
                        && self
                            .among(self.unverified(nodes))
                            .any(|replica| replica.slot == by.slot)
                }
                Condition::Failed { .. } | Condition::Suspended => is_current,
                Condition::Resigned => {
                    is_current && (self.leader() != Some(by) || self.hand_over().is_some())
                }
            };
            holds.then_some((at, *mark))
        })
    }

    /// Conditions of the replica on a node.
    fn conditions(&self, slot: Slot, nodes: &Nodes) -> impl Iterator<Item = Condition> {
        let marks = self.holding(nodes).map(|(_, mark)| mark);
        marks.filter_map(move |mark| (mark.by.slot == slot).then_some(mark.condition))
    }

    /// Failed replicas.
    pub(crate) fn failed(&self, nodes: &Nodes) -> u32 {
        let failed = self.holding(nodes);
        let failed = failed.filter(|(_, mark)| matches!(mark.condition, Condition::Failed { .. }));
        failed.fold(0, |bits, (at, _)| bits | 1 << at)
    }

    /// Failed replicas whose data is intact.
    pub(crate) fn suspended(&self, nodes: &Nodes) -> u32 {
        let marks = self.holding(nodes);
        let suspended = marks.filter(|(_, mark)| mark.condition == Condition::Suspended);
        suspended.fold(0, |bits, (at, _)| bits | 1 << at)
    }

    /// Replicas that are recorded as in sync or eligible under a start before a crash.
    pub(crate) fn unverified(&self, nodes: &Nodes) -> u32 {
        (self.in_sync | self.eligible()) & self.bits(|replica| nodes.is_unverified(replica))
    }

    /// Replicas that are neither failed nor unverified.
    pub(crate) fn intact(&self, nodes: &Nodes) -> u32 {
        all(self.replicas().len()) & !self.failed(nodes) & !self.unverified(nodes)
    }

    /// Time at which the replica on a node failed, if it has.
    pub(crate) fn failed_at_ms(&self, slot: Slot, nodes: &Nodes) -> Option<u64> {
        self.conditions(slot, nodes)
            .find_map(|condition| match condition {
                Condition::Failed { at_ms } => Some(at_ms),
                Condition::Stored(_) | Condition::Resigned | Condition::Lacks(_) | Condition::Suspended => {
                    None
                }
            })
    }

    /// Position of the unverified replica on a node, if the node reported positions.
    pub(crate) fn position(&self, slot: Slot, nodes: &Nodes) -> Option<Position> {
        nodes.crash(slot).filter(|crash| crash.has_positions)?;
        let stored = self
            .conditions(slot, nodes)
            .find_map(|condition| match condition {
                Condition::Stored(position) => Some(position),
                Condition::Failed { .. }
                | Condition::Resigned
                | Condition::Lacks(_)
                | Condition::Suspended => None,
            });
        Some(stored.unwrap_or(Position::EMPTY))
    }

    /// Unverified replicas that lack data, each with the position up to which it knows that data was acknowledged.
    pub(crate) fn lacking(&self, nodes: &Nodes) -> impl Iterator<Item = (Slot, Position)> {
        self.holding(nodes).filter_map(|(_, mark)| match mark.condition {
            Condition::Lacks(acknowledged) => Some((mark.by.slot, acknowledged)),
            Condition::Stored(_) | Condition::Failed { .. } | Condition::Resigned | Condition::Suspended => {
                None
            }
        })
    }

    pub(crate) fn has_resigned(&self, slot: Slot, nodes: &Nodes) -> bool {
        self.conditions(slot, nodes)
            .any(|condition| condition == Condition::Resigned)
    }

    /// Whether each mark is about a replica of this partition, and none is repeated.
    pub(crate) fn has_sound_marks(&self) -> bool {
        self.marks().iter().all(|mark| {
            let alike = self.marks().iter().filter(|other| other.is_like(*mark));
            self.index_of(mark.by.slot).is_some() && alike.count() == 1
        })
    }
}

impl Mark {
    /// Whether both are of the same kind and about the same node.
    fn is_like(&self, other: Self) -> bool {
        self.by.slot == other.by.slot && discriminant(&self.condition) == discriminant(&other.condition)
    }
}
