//! Assignment of replicas to nodes with a deficit: directly if the zone rule permits it, else by swaps.

use std::collections::BinaryHeap;

use super::{
    indirect_moves::Detours,
    layout::{Layout, VACANT},
};
use crate::cell::Slot;

/// Fills all vacancies and brings every node to its quota; returns the number of positions that could not be filled.
pub(super) fn make(layout: &mut Layout, quotas: &[u64], held: &[u64]) -> u64 {
    let lacks = quotas
        .iter()
        .zip(held)
        .map(|(quota, held)| quota.saturating_sub(*held));
    let mut deficits = Deficits::new(layout, lacks.collect());
    let surplus = held
        .iter()
        .zip(quotas)
        .map(|(held, quota)| held.saturating_sub(*quota));
    let mut surplus: Vec<u64> = surplus.collect();
    for (slot, surplus) in (0..).zip(&mut surplus) {
        // Frozen nodes keep their replicas, so these are no surplus.
        if !layout.is_recipient(slot) {
            *surplus = 0;
        }
    }

    let mut stuck = Vec::new();
    let partitions = if layout.has_vacancies() { layout.len() } else { 0 };
    for at in 0..partitions {
        let vacancies = layout.set(at).iter().filter(|slot| **slot == VACANT).count();
        for _ in 0..vacancies {
            let Some(position) = layout.set(at).iter().position(|slot| *slot == VACANT) else {
                break;
            };
            match deficits.take(layout, at, position) {
                Some(slot) => {
                    layout.put(at, position, slot);
                }
                None => {
                    stuck.push((at, position));
                    break;
                }
            }
        }
    }
    move_surplus(layout, &mut deficits, &mut surplus);
    if stuck.is_empty() && deficits.left == 0 {
        return 0;
    }
    let mut detours = Detours::new(layout, deficits.lacks, surplus);
    detours.make_room(layout)
}

/// Moves surplus replicas directly to nodes with a deficit.
fn move_surplus(layout: &mut Layout, deficits: &mut Deficits, surplus: &mut [u64]) {
    if deficits.left == 0 {
        return;
    }
    for at in layout.strided() {
        let size = layout.set(at).len();
        for turn in 0..size {
            // Starts at another position each time; otherwise a new node would get only preferred leaders.
            let position = (at + turn) % size;
            let slot = layout.set(at).get(position).copied().unwrap_or(VACANT);
            let Some(more) = surplus.get_mut(usize::from(slot)).filter(|more| **more > 0) else {
                continue;
            };
            if let Some(recipient) = deficits.take(layout, at, position) {
                layout.put(at, position, recipient);
                *more -= 1;
                if deficits.left == 0 {
                    return;
                }
                break;
            }
        }
    }
}

/// Deficits of nodes. The zone with the largest deficit is served first, so that all zones can be served as long as
/// possible.
struct Deficits {
    /// Deficit per slot.
    lacks: Vec<u64>,
    /// Total deficit.
    left: u64,
    zones: Vec<ZoneDeficit>,
    /// Zones with a deficit, by its size.
    heap: BinaryHeap<(u64, usize)>,
    /// Zones skipped in the current search.
    passed: Vec<(u64, usize)>,
}

struct ZoneDeficit {
    /// Nodes with a deficit.
    nodes: Vec<Slot>,
    /// Index of the next node to try.
    turn: usize,
}

impl Deficits {
    fn new(layout: &Layout, lacks: Vec<u64>) -> Self {
        let of = |slot: &Slot| lacks.get(usize::from(*slot)).copied().unwrap_or(0);
        let zones = layout.zones.iter().map(|zone| ZoneDeficit {
            nodes: zone.iter().copied().filter(|slot| of(slot) > 0).collect(),
            turn: 0,
        });
        let heap = layout.zones.iter().enumerate().filter_map(|(at, zone)| {
            let need: u64 = zone.iter().map(of).sum();
            (need > 0).then_some((need, at))
        });
        Self {
            zones: zones.collect(),
            heap: heap.collect(),
            left: lacks.iter().sum(),
            lacks,
            passed: Vec::new(),
        }
    }

    /// Takes one replica from the deficit of a node that fits `position` in partition `at`.
    fn take(&mut self, layout: &Layout, at: usize, position: usize) -> Option<Slot> {
        let mut found = None;
        while let Some((need, zone)) = self.heap.pop() {
            let number = u16::try_from(zone).unwrap_or(u16::MAX);
            if layout.zone_fits(at, position, number) {
                found = self.take_in(layout, at, zone);
            }
            if found.is_some() {
                if need > 1 {
                    self.heap.push((need - 1, zone));
                }
                self.left -= 1;
                break;
            }
            self.passed.push((need, zone));
        }
        self.heap.extend(self.passed.drain(..));
        found
    }

    /// Chooses a node of the zone that has no replica of partition `at`, in round-robin order.
    fn take_in(&mut self, layout: &Layout, at: usize, zone: usize) -> Option<Slot> {
        let zone = self.zones.get_mut(zone)?;
        let count = zone.nodes.len();
        for step in 0..count {
            let index = (zone.turn + step) % count;
            let slot = zone.nodes.get(index).copied()?;
            if layout.set(at).contains(&slot) {
                continue;
            }
            let lack = self.lacks.get_mut(usize::from(slot))?;
            *lack -= 1;
            zone.turn = index + 1;
            if *lack == 0 {
                zone.nodes.swap_remove(index);
                zone.turn = index;
            }
            return Some(slot);
        }
        None
    }
}
