//! [`Tally`]: counts the replicas of one topic on each node.
//!
//! One tally is reused for all topics, so that a small topic costs time only for the nodes that hold its replicas.

use super::{
    draft::{Draft, Place, Topic},
    layout::{Layout, VACANT},
};
use crate::cell::Slot;

pub(super) struct Tally {
    /// Number of replicas on each node, indexed by slot.
    counts: Vec<u32>,
    /// Nodes that hold a replica of the topic, or have held one since the last call of [`Self::count`]. If some node's
    /// fair share is at least one replica, the list has all nodes.
    holders: Vec<Slot>,
    pub(super) vacancies: u32,
    /// Positions of the replicas that are or were assigned to each node, indexed by slot. Filled by
    /// [`Self::list_places`].
    places: Vec<Vec<Place>>,
    vacant_places: Vec<Place>,
}

impl Tally {
    pub(super) fn new(layout: &Layout) -> Self {
        Self {
            counts: vec![0; layout.hosts.len()],
            holders: Vec::new(),
            vacancies: 0,
            places: vec![Vec::new(); layout.hosts.len()],
            vacant_places: Vec::new(),
        }
    }

    /// Resets the tally, and counts the replicas of `topic`.
    pub(super) fn count(&mut self, draft: &Draft, topic: &Topic<'_>) {
        for slot in self.holders.drain(..).map(usize::from) {
            if let Some((count, places)) = self.counts.get_mut(slot).zip(self.places.get_mut(slot)) {
                *count = 0;
                places.clear();
            }
        }
        self.vacancies = 0;
        self.vacant_places.clear();
        let is_wide = draft.shares.is_wide(topic.span);
        if is_wide {
            self.holders
                .extend((0..).zip(&self.counts).map(|(slot, _): (Slot, _)| slot));
        }
        draft.layout.holders(topic.span).for_each(|slot| {
            let Some(count) = self.counts.get_mut(usize::from(slot)) else {
                self.vacancies += 1;
                return;
            };
            if !is_wide && *count == 0 {
                self.holders.push(slot);
            }
            *count += 1;
        });
    }

    pub(super) fn list_places(&mut self, draft: &Draft, topic: &Topic<'_>) {
        for (at, set) in draft.layout.planned(topic.span) {
            for (position, slot) in set.iter().enumerate() {
                let places = self.places.get_mut(usize::from(*slot));
                places
                    .unwrap_or(&mut self.vacant_places)
                    .push(Place { at, position });
            }
        }
    }

    /// Assigns the replica at `place` to the node `to`, and updates the counts. Returns the node to which the replica
    /// was assigned before.
    pub(super) fn put(&mut self, draft: &mut Draft, topic: &Topic<'_>, place: Place, to: Slot) -> Slot {
        let from = draft.put(topic, place, to);
        *self
            .counts
            .get_mut(usize::from(from))
            .unwrap_or(&mut self.vacancies) -= 1;
        let index = usize::from(to);
        if let Some((count, places)) = self.counts.get_mut(index).zip(self.places.get_mut(index)) {
            if *count == 0 && places.is_empty() && !draft.shares.is_wide(topic.span) {
                self.holders.push(to);
            }
            *count += 1;
            places.push(place);
        }
        from
    }

    /// Returns the nodes that must be checked for an imbalance, that is, for being at least one replica above or below
    /// their fair share of the topic.
    ///
    /// If every node's share is below one replica, an empty node cannot be imbalanced, so only the nodes that hold
    /// replicas of the topic are returned. Otherwise all nodes are returned.
    pub(super) fn nodes(&self) -> &[Slot] {
        &self.holders
    }

    pub(super) fn places(&self, slot: Slot) -> &[Place] {
        self.places.get(usize::from(slot)).unwrap_or(&self.vacant_places)
    }

    #[inline]
    pub(super) fn held(&self, slot: Slot) -> f64 {
        self.counts
            .get(usize::from(slot))
            .copied()
            .unwrap_or(self.vacancies)
            .into()
    }

    /// Number of replicas of this topic on the node at `slot`, minus the node's exact share.
    ///
    /// For the special slot `VACANT`, returns the number of replicas that have no node. For a node that accepts no
    /// replicas, returns 0.
    #[inline]
    pub(super) fn gap(&self, draft: &Draft, topic: &Topic<'_>, slot: Slot) -> f64 {
        if slot != VACANT && !draft.layout.is_recipient(slot) {
            return 0.0;
        }
        self.held(slot) - draft.shares.of(topic.span, slot)
    }
}
