//! Indirect moves, for replicas that the zone rule keeps from moving directly.
//!
//! A replica that cannot move to a node with a deficit moves to a third node instead, and one of the third node's
//! replicas moves on to the node with the deficit. If that replica was going to move anyway, the detour costs no
//! additional copy (an augmenting path of a bipartite matching); otherwise it costs one.

use std::collections::{BTreeSet, VecDeque};

use super::layout::{Layout, VACANT};
use crate::cell::Slot;

/// Remaining deficits and surpluses, with the positions of all replicas.
pub(super) struct Detours {
    lacks: Vec<u64>,
    surplus: Vec<u64>,
    /// Partition and position of the replicas that move to each slot.
    moved: Vec<Vec<(u32, u8)>>,
    /// Partition and position of the replicas that stay; computed on first use.
    stayed: Vec<Vec<(u32, u8)>>,
}

/// Maximum number of replicas of one node to try as the ones that make room, unless a position would stay vacant.
const TRIES: usize = 256;

/// Maximum number of replicas of a node with a surplus to try.
const TRIES_OF_SURPLUS: usize = 4_096;

/// Maximum number of surplus replicas that move along chains of more than one third node. One or two are left for them.
const MAX_CHAINS: usize = 8;

impl Detours {
    pub(super) fn new(layout: &Layout, lacks: Vec<u64>, surplus: Vec<u64>) -> Self {
        let mut moved = vec![Vec::new(); layout.hosts.len()];
        layout.each_new(|at, position, slot| list(&mut moved, at, position, slot));
        Self {
            lacks,
            surplus,
            moved,
            stayed: Vec::new(),
        }
    }

    /// Computes the list of replicas that stay.
    fn list_stayed(&mut self, layout: &Layout) {
        if !self.stayed.is_empty() {
            return;
        }
        self.stayed = vec![Vec::new(); layout.hosts.len()];
        for at in layout.strided() {
            let before = layout.before(at);
            let places = layout.set(at).iter().enumerate();
            let kept = places.filter(|(_, slot)| before.contains(slot));
            for (position, slot) in kept {
                list(&mut self.stayed, at, position, *slot);
            }
        }
    }

    /// Fills the remaining vacancies and reduces surpluses. Returns the number of positions that keep their old node.
    pub(super) fn make_room(&mut self, layout: &mut Layout) -> u64 {
        let mut stuck = 0;
        for at in 0..layout.len() {
            for position in 0..layout.set(at).len() {
                if layout.set(at).get(position) == Some(&VACANT) && !self.settle(layout, at, position) {
                    stuck += u64::from(self.give_up(layout, at, position));
                }
            }
        }
        layout.remove_vacancies();
        for slot in 0..Slot::try_from(self.surplus.len()).unwrap_or(Slot::MAX) {
            self.level(layout, slot);
        }
        for _ in 0..MAX_CHAINS {
            if !self.surplus.iter().any(|more| *more > 0) || self.move_along_chain(layout).is_none() {
                break;
            }
        }
        stuck
    }

    /// Reduces a surplus that no single detour reduces: each node of a chain gives a replica to the next.
    fn move_along_chain(&mut self, layout: &mut Layout) -> Option<()> {
        self.list_stayed(layout);
        let chain = self.shortest_chain(layout)?;
        for (to, from) in chain.iter().zip(chain.iter().skip(1)) {
            // An earlier move of the chain may have changed the partition that the search has seen.
            let replica = self.replica_for(layout, *from, *to)?;
            self.move_to(layout, replica, *to);
        }
        self.served(*chain.first()?);
        *self.surplus.get_mut(usize::from(*chain.last()?))? -= 1;
        Some(())
    }

    /// Nodes from one with a deficit to one with a surplus, of which each can take a replica of the next.
    fn shortest_chain(&self, layout: &Layout) -> Option<Vec<Slot>> {
        let mut seen: BTreeSet<Slot> = self.lacking().into_iter().collect();
        let mut chains: VecDeque<_> = seen.iter().map(|slot| vec![*slot]).collect();
        while let Some(chain) = chains.pop_front() {
            for (from, surplus) in (0..).zip(&self.surplus) {
                let is_new = layout.is_recipient(from) && !seen.contains(&from);
                if is_new && self.replica_for(layout, from, *chain.last()?).is_some() {
                    let longer = [chain.as_slice(), &[from]].concat();
                    if *surplus > 0 {
                        return Some(longer);
                    }
                    seen.insert(from);
                    chains.push_back(longer);
                }
            }
        }
        None
    }

    /// Replica of `from` that can move to `to`, at best one that moves anyway.
    fn replica_for(&self, layout: &Layout, from: Slot, to: Slot) -> Option<(usize, usize)> {
        let found = |free| self.makes_room(layout, from, (to, usize::MAX), free, TRIES);
        found(true).or_else(|| found(false))
    }

    /// Finds a node for a vacant position, directly or by a detour.
    fn settle(&mut self, layout: &mut Layout, at: usize, position: usize) -> bool {
        self.move_directly(layout, at, position)
            || self.detour(layout, at, position, TRIES)
            || self.detour(layout, at, position, usize::MAX)
    }

    fn move_directly(&mut self, layout: &mut Layout, at: usize, position: usize) -> bool {
        let to = self
            .lacking()
            .into_iter()
            .find(|to| layout.fits(at, position, *to));
        if let Some(to) = to {
            self.move_to(layout, (at, position), to);
            self.served(to);
        }
        to.is_some()
    }

    /// Gives the position to a third node, and moves one of that node's replicas to a node with a deficit.
    fn detour(&mut self, layout: &mut Layout, at: usize, position: usize, tries: usize) -> bool {
        for free in [true, false] {
            if !free {
                self.list_stayed(layout);
            }
            for to in self.lacking() {
                for via in 0..Slot::try_from(self.moved.len()).unwrap_or(Slot::MAX) {
                    if via == to || !layout.is_recipient(via) || !layout.fits(at, position, via) {
                        continue;
                    }
                    if let Some(other) = self.makes_room(layout, via, (to, at), free, tries) {
                        self.move_to(layout, other, to);
                        self.move_to(layout, (at, position), via);
                        self.served(to);
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Replica of `via` that could move to `to`. With `free`, only replicas that move to `via` anyway count.
    fn makes_room(
        &self,
        layout: &Layout,
        via: Slot,
        (to, not): (Slot, usize),
        free: bool,
        tries: usize,
    ) -> Option<(usize, usize)> {
        let lists = if free { &self.moved } else { &self.stayed };
        let list = lists.get(usize::from(via))?;
        let places = list
            .iter()
            .take(tries)
            .map(|(at, position)| (*at as usize, usize::from(*position)));
        let mut fit = places.filter(|(at, position)| {
            let there = layout.set(*at).get(*position) == Some(&via);
            there && *at != not && layout.fits(*at, *position, to)
        });
        fit.next()
    }

    /// Reduces the surplus of a node as far as possible.
    fn level(&mut self, layout: &mut Layout, slot: Slot) {
        let index = usize::from(slot);
        if self.surplus.get(index).is_none_or(|more| *more == 0) {
            return;
        }
        self.list_stayed(layout);
        for turn in 0..TRIES_OF_SURPLUS {
            if self.surplus.get(index).is_none_or(|more| *more == 0) {
                return;
            }
            let entry = self.stayed.get(index).and_then(|list| list.get(turn)).copied();
            let Some((at, position)) = entry.map(|(at, position)| (at as usize, usize::from(position)))
            else {
                return;
            };
            let there = layout.set(at).get(position) == Some(&slot);
            let moved = there
                && (self.move_directly(layout, at, position) || self.detour(layout, at, position, TRIES));
            if let Some(more) = self.surplus.get_mut(index).filter(|_| moved) {
                *more -= 1;
            }
        }
    }

    /// Ignores the quotas: takes any node that fits, else keeps a previous one.
    fn give_up(&mut self, layout: &mut Layout, at: usize, position: usize) -> bool {
        let slots = 0..Slot::try_from(layout.hosts.len()).unwrap_or(Slot::MAX);
        let able = slots.filter(|slot| layout.is_recipient(*slot) && layout.fits(at, position, *slot));
        let count = |slot: &Slot| self.moved.get(usize::from(*slot)).map_or(0, Vec::len);
        if let Some(slot) = able.min_by_key(count) {
            self.move_to(layout, (at, position), slot);
            return false;
        }
        let before = layout.before(at).to_vec();
        let left = before.iter().find(|slot| !layout.set(at).contains(slot));
        if let Some(slot) = left {
            layout.put(at, position, *slot);
        }
        true
    }

    fn move_to(&mut self, layout: &mut Layout, (at, position): (usize, usize), slot: Slot) {
        layout.put(at, position, slot);
        list(&mut self.moved, at, position, slot);
    }

    fn lacking(&self) -> Vec<Slot> {
        let slots = (0..).zip(&self.lacks);
        slots
            .filter(|(_, lack)| **lack > 0)
            .map(|(slot, _)| slot)
            .collect()
    }

    fn served(&mut self, slot: Slot) {
        if let Some(lack) = self.lacks.get_mut(usize::from(slot)) {
            *lack = lack.saturating_sub(1);
        }
    }
}

fn list(lists: &mut [Vec<(u32, u8)>], at: usize, position: usize, slot: Slot) {
    let list = lists.get_mut(usize::from(slot));
    if let (Ok(at), Ok(position), Some(list)) = (u32::try_from(at), u8::try_from(position), list) {
        list.push((at, position));
    }
}
