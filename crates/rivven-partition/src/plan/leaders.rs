//! Distribution of preferred leaders by reordering replicas, without copies.
//!
//! A partition whose leader has too many is handed to another of its replicas. If none of them has too few, leadership
//! moves along a chain of partitions. The chains are computed for all nodes at once, shortest first, like augmenting
//! paths in Dinic's maximum-flow algorithm (1970), so the result is optimal for the given replicas.

use super::{
    layout::{Layout, VACANT, add},
    quota,
};
use crate::cell::Slot;

/// Gives every node its share of preferred leaders, as far as the replicas permit.
pub(super) fn spread(layout: &mut Layout) {
    let mut leads = LeaderShares::new(layout);
    leads.hand_over(layout);
    if leads.lacking == 0 {
        return;
    }
    let mut led: Vec<Vec<u32>> = vec![Vec::new(); layout.hosts.len()];
    for (at, set) in layout.sets().enumerate() {
        let leader = set.first().copied().unwrap_or(VACANT);
        if let Some(led) = led.get_mut(usize::from(leader)) {
            led.push(u32::try_from(at).unwrap_or(u32::MAX));
        }
    }
    while leads.lacking > 0 && leads.chains(layout, &mut led) {}
}

/// Surplus and deficit of preferred leaders per slot.
struct LeaderShares {
    surplus: Vec<u64>,
    lacks: Vec<u64>,
    lacking: u64,
}

impl LeaderShares {
    fn new(layout: &mut Layout) -> Self {
        let recipients_first = layout.has_frozen().then(|| prefer_recipients(layout));
        let loads = layout.loads();
        let (could, total) = recipients_first.unwrap_or_else(|| {
            let free = loads.replicas.iter().zip(&layout.fixed);
            (
                free.map(|(all, fixed)| all - fixed).collect(),
                layout.len() as u64,
            )
        });
        let fixed = &layout.fixed_leaders;
        let recipients = (0..).zip(fixed).filter(|(slot, _)| layout.is_recipient(*slot));
        let total = total + recipients.map(|(_, count)| count).sum::<u64>();
        let could = could.iter().zip(fixed).map(|(could, fixed)| could + fixed);
        let leads = loads.leaders;
        let quotas = quota::leaders(layout, &leads, &could.collect::<Vec<_>>(), total);
        let recipients = |slot: usize| layout.is_recipient(Slot::try_from(slot).unwrap_or(VACANT));
        let gaps = |more: &[u64], less: &[u64]| -> Vec<u64> {
            let pairs = more.iter().zip(less).enumerate();
            pairs
                .map(|(slot, (more, less))| {
                    if recipients(slot) {
                        more.saturating_sub(*less)
                    } else {
                        0
                    }
                })
                .collect()
        };
        let lacks = gaps(&quotas, &leads);
        Self {
            surplus: gaps(&leads, &quotas),
            lacking: lacks.iter().sum(),
            lacks,
        }
    }

    /// Hands partitions directly to replicas with a deficit.
    fn hand_over(&mut self, layout: &mut Layout) {
        if self.lacking == 0 {
            return;
        }
        for at in layout.strided() {
            let Some((leader, others)) = layout.set(at).split_first() else {
                continue;
            };
            let Some(more) = self
                .surplus
                .get_mut(usize::from(*leader))
                .filter(|more| **more > 0)
            else {
                continue;
            };
            let lack = |slot: &Slot| self.lacks.get(usize::from(*slot)).copied().unwrap_or(0);
            let Some((position, next)) = (1..).zip(others).max_by_key(|(_, slot)| lack(slot)) else {
                continue;
            };
            let Some(lack) = self.lacks.get_mut(usize::from(*next)).filter(|lack| **lack > 0) else {
                continue;
            };
            *lack -= 1;
            *more -= 1;
            self.lacking -= 1;
            layout.prefer(at, position);
            if self.lacking == 0 {
                return;
            }
        }
    }

    /// Runs one phase of Dinic's algorithm: computes levels from the nodes with a surplus, then follows all shortest
    /// chains. Returns `false` if there is none.
    fn chains(&mut self, layout: &mut Layout, led: &mut [Vec<u32>]) -> bool {
        let Some(levels) = self.levels(layout, led) else {
            return false;
        };
        let mut turns = vec![0; led.len()];
        let mut any = false;
        for from in 0..Slot::try_from(led.len()).unwrap_or(Slot::MAX) {
            while get(&self.surplus, from) > 0 {
                let Some(path) = self.path(layout, led, (&levels, &mut turns), from) else {
                    break;
                };
                self.hand_over_along(layout, led, from, &path);
                any = true;
            }
        }
        any
    }

    /// Distance of each node from the nearest one with a surplus; `None` if no node with a deficit is reachable.
    fn levels(&self, layout: &Layout, led: &[Vec<u32>]) -> Option<Vec<u32>> {
        let mut levels = vec![u32::MAX; led.len()];
        let mut queue: Vec<Slot> = Vec::new();
        for (slot, (surplus, level)) in (0..).zip(self.surplus.iter().zip(&mut levels)) {
            if *surplus > 0 {
                *level = 0;
                queue.push(slot);
            }
        }
        let recipients = layout.zones.iter().map(Vec::len).sum::<usize>();
        let mut next = 0;
        let mut reached = false;
        while let Some(slot) = queue.get(next).copied() {
            next += 1;
            let level = levels.get(usize::from(slot)).copied().unwrap_or(0);
            for at in led.get(usize::from(slot)).into_iter().flatten() {
                if queue.len() >= recipients {
                    break;
                }
                for other in others(layout, *at as usize, slot) {
                    let Some(seen) = levels
                        .get_mut(usize::from(other))
                        .filter(|seen| **seen == u32::MAX)
                    else {
                        continue;
                    };
                    *seen = level + 1;
                    queue.push(other);
                }
            }
        }
        for (lack, level) in self.lacks.iter().zip(&levels) {
            reached |= *lack > 0 && *level != u32::MAX;
        }
        reached.then_some(levels)
    }

    /// Chain of partitions from `from` to a node with a deficit, each with its new leader.
    fn path(
        &self,
        layout: &Layout,
        led: &[Vec<u32>],
        (levels, turns): (&[u32], &mut [usize]),
        from: Slot,
    ) -> Option<Vec<(usize, Slot)>> {
        let mut path: Vec<(usize, Slot)> = Vec::new();
        let mut here = from;
        loop {
            if !path.is_empty() && get(&self.lacks, here) > 0 {
                return Some(path);
            }
            let level = levels.get(usize::from(here)).copied()?;
            let turn = turns.get_mut(usize::from(here))?;
            let mut step = None;
            while let Some(at) = led.get(usize::from(here)).and_then(|led| led.get(*turn)) {
                let at = *at as usize;
                let next = others(layout, at, here)
                    .find(|other| levels.get(usize::from(*other)) == Some(&level.saturating_add(1)));
                let used = path.iter().any(|(other, _)| *other == at);
                if let Some(next) = next.filter(|_| !used) {
                    step = Some((at, next));
                    break;
                }
                *turn += 1;
            }
            match step {
                Some((at, next)) => {
                    path.push((at, next));
                    here = next;
                }
                None => {
                    // Dead end: continue with the next partition of the previous node.
                    path.pop()?;
                    here = path.last().map_or(from, |(_, slot)| *slot);
                    *turns.get_mut(usize::from(here))? += 1;
                }
            }
        }
    }

    fn hand_over_along(
        &mut self,
        layout: &mut Layout,
        led: &mut [Vec<u32>],
        from: Slot,
        path: &[(usize, Slot)],
    ) {
        for (at, recipient) in path {
            let set = layout.set(*at);
            if let Some(position) = set.iter().position(|slot| slot == recipient) {
                layout.prefer(*at, position);
            }
            if let Some(led) = led.get_mut(usize::from(*recipient)) {
                led.push(u32::try_from(*at).unwrap_or(u32::MAX));
            }
        }
        if let Some(surplus) = self.surplus.get_mut(usize::from(from)) {
            *surplus -= 1;
        }
        let last = path
            .last()
            .and_then(|(_, slot)| self.lacks.get_mut(usize::from(*slot)));
        if let Some(lack) = last {
            *lack -= 1;
            self.lacking -= 1;
        }
    }
}

/// Recipients among the other replicas of a partition; none if `leader` does not lead it any more.
fn others(layout: &Layout, at: usize, leader: Slot) -> impl Iterator<Item = Slot> {
    let set = layout.set(at);
    let leads = set.first() == Some(&leader);
    let others = set.iter().skip(1).copied().filter(move |_| leads);
    others.filter(|slot| layout.is_recipient(*slot))
}

/// Moves a recipient to the front of each partition that has one, since nodes that get no new replicas should not be
/// preferred leaders. Returns the number of partitions that each node could lead, and the number with a recipient.
fn prefer_recipients(layout: &mut Layout) -> (Vec<u64>, u64) {
    let mut could = vec![0; layout.hosts.len()];
    let mut total = 0;
    for at in 0..layout.len() {
        let set = layout.set(at);
        let Some(recipient) = set.iter().position(|slot| layout.is_recipient(*slot)) else {
            continue;
        };
        total += 1;
        set.iter().for_each(|slot| add(&mut could, *slot));
        layout.prefer(at, recipient);
    }
    (could, total)
}

fn get(counts: &[u64], slot: Slot) -> u64 {
    counts.get(usize::from(slot)).copied().unwrap_or(0)
}
