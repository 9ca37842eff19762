//! Owners of shards.
//!
//! A shard is a partition with one replica and no data, so any process that serves its set can own it at once. Each such
//! *server* gets a share by its weight. A shard stays with its owner as long as the shares allow that. Otherwise the hash
//! ring chooses among the servers that lack shards, so a node that returns mostly gets the same shards again.
//!
//! A move uses the steps of any partition:
//!
//! | The owner | Steps |
//! |---|---|
//! | serves | `Begin` adds the successor, `HandOver` asks the owner to release the shard, and `Finish` elects the successor |
//! | is gone | `Begin` elects the successor, which waits for the owner's lease to end, and `Finish` removes the old replica |

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rivven_hashring::DEFAULT_VIRTUAL_NODES;

use super::{
    balance::is_recipient,
    view::{Availability, View},
};
use crate::{
    PartitionChange, PartitionCommand, Start, Step, Topic, TopicId,
    cell::{Cell, Slot},
    place::RingWalks,
};

/// Time in ms that a live owner gets to release a shard. The owner ends its calls and closes the shard well before that.
const RELEASE_MS: u64 = 130_000;

/// One command for each set of shards that needs a change.
pub(super) fn commands(
    view: &View<'_>,
    servers: &BTreeMap<TopicId, BTreeSet<Start>>,
) -> Vec<PartitionCommand> {
    let sets = view.map.topics.shard_sets();
    let planned = sets.filter_map(|set| Planner::new(view, set, servers.get(&set.id)).command());
    planned.collect()
}

/// Number of shards that a server has, and should have.
#[derive(Clone, Copy, Debug)]
struct Share {
    /// Shards that it owns or is about to get, without those that it is about to lose.
    count: u64,
    /// Exact share, rounded down and up.
    least: u64,
    most: u64,
    /// Whether the node has been back for long enough to get shards from servers that work.
    is_settled: bool,
}

/// Change of one shard.
struct Change {
    step: Step,
    in_sync: Vec<Slot>,
    leader: Option<Slot>,
}

/// Decisions about one set of shards.
struct Planner<'a> {
    view: &'a View<'a>,
    set: &'a Topic,
    /// Nodes whose registered process serves the set, and is not known to be gone.
    servers: BTreeSet<Slot>,
    /// Servers that may get shards.
    shares: BTreeMap<Slot, Share>,
    /// Built when the first shard moves.
    ring: Option<RingWalks>,
}

impl<'a> Planner<'a> {
    fn new(view: &'a View<'a>, set: &'a Topic, starts: Option<&BTreeSet<Start>>) -> Self {
        let nodes = &view.map.nodes;
        let slot_of = |start: &Start| {
            let slot = nodes.slot(start.node)?;
            let is_current = nodes.at(slot)?.registration.start() == *start;
            (is_current && view.of(slot).availability != Availability::Gone).then_some(slot)
        };
        let servers: BTreeSet<Slot> = starts.into_iter().flatten().filter_map(slot_of).collect();
        let is_available = |slot: &Slot| view.of(*slot).availability == Availability::Available;
        let available = Vec::from_iter(servers.iter().copied().filter(is_available));
        let total_weight: u64 = available.iter().map(|slot| view.weight(*slot)).sum();
        let share_of = |slot: Slot| {
            let weighted = u64::from(set.partition_count()) * view.weight(slot);
            let share = Share {
                count: 0,
                least: weighted / total_weight.max(1),
                most: weighted.div_ceil(total_weight.max(1)),
                is_settled: is_recipient(view, slot),
            };
            (slot, share)
        };
        let mut planner = Self {
            view,
            set,
            servers,
            shares: available.into_iter().map(share_of).collect(),
            ring: None,
        };
        for cell in set.cells.iter() {
            let next_owner = successor(cell).or_else(|| planner.owner(cell));
            if let Some(share) = next_owner.and_then(|slot| planner.shares.get_mut(&slot)) {
                share.count += 1;
            }
        }
        planner
    }

    fn command(mut self) -> Option<PartitionCommand> {
        let set = self.set;
        let mut changes = BTreeMap::new();
        for (number, cell) in (0..).zip(set.cells.iter()) {
            let change = match successor(cell) {
                Some(to) => self.continue_move(cell, to),
                None => self.replace_owner(number, cell),
            };
            changes.extend(change.map(|change| (number, change)));
        }
        // First the shards that the ring gives to a server that lacks some, then any.
        for walk_length in [1, usize::MAX] {
            for (number, cell) in (0..).zip(set.cells.iter()) {
                if successor(cell).is_none() && !changes.contains_key(&number) {
                    let change = self.even_out(number, cell, walk_length);
                    changes.extend(change.map(|change| (number, change)));
                }
            }
        }
        self.describe(changes)
    }

    /// Owner of a shard, if its process serves the set.
    fn owner(&self, cell: &Cell) -> Option<Slot> {
        let leader = cell.leader().filter(|leader| self.view.is_current(*leader))?;
        self.servers.contains(&leader.slot).then_some(leader.slot)
    }

    /// Begins to move a shard whose owner is gone or leaving.
    fn replace_owner(&mut self, number: u32, cell: &Cell) -> Option<Change> {
        let holder = cell.replicas().first()?.slot;
        if let Some(owner) = self.owner(cell) {
            let is_leaving = self.view.of(owner).availability == Availability::Leaving;
            let to = is_leaving.then(|| self.choose(number)).flatten()?;
            return Some(self.begin(owner, to));
        }
        // A server that is leaving is better than none.
        let is_leaving = |slot: &Slot| self.view.of(*slot).availability == Availability::Leaving;
        let fallback = self.servers.iter().copied().find(is_leaving);
        Some(match self.choose(number).or(fallback) {
            Some(to) if to == holder => Change::sole(Step::Stay, to, true),
            Some(to) => Change::sole(Step::Begin(vec![self.view.map.nodes.id(to)]), to, true),
            None => cell.leader().map(|_| Change::sole(Step::Stay, holder, false))?,
        })
    }

    /// Begins to move a shard from a server that has too many, to one of the first `walk_length` servers on the ring.
    fn even_out(&mut self, number: u32, cell: &Cell, walk_length: usize) -> Option<Change> {
        let owner = self.owner(cell)?;
        let own = *self.shares.get(&owner)?;
        let takes = |share: &Share| {
            let lacks = share.count < share.least && own.count > own.least;
            let relieves = share.count < share.most && own.count > own.most;
            share.is_settled && (lacks || relieves)
        };
        if !self.shares.values().any(takes) {
            return None;
        }
        let to = self.take(number, walk_length, takes)?;
        self.shares.entry(owner).and_modify(|share| share.count -= 1);
        Some(self.begin(owner, to))
    }

    /// Next step of a shard that moves to the server `to`.
    fn continue_move(&self, cell: &Cell, to: Slot) -> Option<Change> {
        let from = cell.removing().next().unwrap_or(to);
        let owner = self.owner(cell);
        let is_elected = from == to || cell.index_of(from).is_none_or(|at| !cell.is_in_sync(at));
        if is_elected {
            return Some(Change::sole(Step::Finish, to, owner == Some(to)));
        }
        let is_wanted = self.shares.contains_key(&to);
        let stay = |step| Change {
            step,
            in_sync: vec![from, to],
            leader: Some(from),
        };
        let Some(asked) = cell.hand_over().filter(|_| owner.is_some()) else {
            return Some(match (owner, is_wanted) {
                (Some(_), true) => stay(Step::HandOver {
                    to: self.view.map.nodes.id(to),
                    at_ms: self.view.now_ms,
                }),
                (None, true) => Change::sole(Step::Finish, to, true),
                (owner, false) => Change::sole(Step::Revert, from, owner.is_some()),
            });
        };
        if !asked.released && self.view.now_ms.abs_diff(asked.since_ms) < RELEASE_MS {
            return None;
        }
        // Without its successor, the owner continues under a new epoch, because it has released the old one.
        Some(match is_wanted {
            true => Change::sole(Step::Finish, to, true),
            false => stay(Step::Stay),
        })
    }

    fn begin(&self, owner: Slot, to: Slot) -> Change {
        Change {
            step: Step::Begin(vec![self.view.map.nodes.id(to)]),
            in_sync: vec![owner, to],
            leader: Some(owner),
        }
    }

    /// Chooses a server for a shard that must move, and counts the shard for it.
    fn choose(&mut self, number: u32) -> Option<Slot> {
        self.take(number, usize::MAX, |share| share.count < share.least)
            .or_else(|| self.take(number, usize::MAX, |share| share.count < share.most))
    }

    /// Counts a shard for the first server on the ring that `takes` it.
    fn take(&mut self, number: u32, walk_length: usize, takes: impl Fn(&Share) -> bool) -> Option<Slot> {
        let nodes = &self.view.map.nodes;
        let ring = self.ring.get_or_insert_with(|| {
            let ids = self.shares.keys().map(|slot| nodes.id(*slot));
            RingWalks::new(DEFAULT_VIRTUAL_NODES, ids, &self.set.name)
        });
        let walk = ring.walk(number).take(walk_length);
        let mut slots = walk.filter_map(|node| nodes.slot(node));
        let chosen = slots.find(|slot| self.shares.get(slot).is_some_and(&takes))?;
        self.shares.entry(chosen).and_modify(|share| share.count += 1);
        Some(chosen)
    }

    /// Converts the changes into a command, which names the starts of the servers in them.
    fn describe(&self, changes: BTreeMap<u32, Change>) -> Option<PartitionCommand> {
        let nodes = &self.view.map.nodes;
        let named = changes.values().flat_map(|change| &change.in_sync);
        let named = named.filter(|slot| self.servers.contains(slot));
        let starts: BTreeSet<Start> = named
            .filter_map(|slot| Some(nodes.at(*slot)?.registration.start()))
            .collect();
        let describe = |(partition, change): (u32, Change)| {
            let cell = self.set.cells.get(partition)?;
            Some(PartitionChange {
                topic: self.set.id,
                partition,
                leader_epoch: cell.leader_epoch,
                partition_epoch: cell.partition_epoch,
                in_sync: change.in_sync.into_iter().map(|slot| nodes.id(slot)).collect(),
                leader: change.leader.map(|slot| nodes.id(slot)),
                step: change.step,
            })
        };
        let changes = Vec::from_iter(changes.into_iter().filter_map(describe));
        (!changes.is_empty()).then(|| PartitionCommand::ChangePartitions {
            starts: starts.into_iter().collect(),
            changes,
        })
    }
}

impl Change {
    /// Change after which only the replica on `slot` is in sync.
    fn sole(step: Step, slot: Slot, leads: bool) -> Self {
        Self {
            step,
            in_sync: vec![slot],
            leader: leads.then_some(slot),
        }
    }
}

/// Node that a shard is moving to.
fn successor(cell: &Cell) -> Option<Slot> {
    cell.active_move()?.target.first().copied()
}
