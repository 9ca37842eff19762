//! Owners of shards.
//!
//! A shard is a partition with one replica and no data, so any process that serves its set can own it at once. Each such
//! *server* gets a share by its weight. A shard stays with its owner as long as the shares allow that. Otherwise the hash
//! ring chooses among the servers that lack shards, so a node that returns mostly gets the same shards again.
//!
//! A shard also leaves its owner for a server of a better [`Rank`]. So a shard that fails everywhere visits each server
//! once, and then stays. Before all that, a server gets the one shard that it asks for as its trial.
//!
//! A move uses the steps of any partition:
//!
//! | The owner | Steps |
//! |---|---|
//! | serves | `Begin` adds the successor, `HandOver` asks the owner to release the shard, and `Finish` elects the successor |
//! | is gone | `Begin` elects the successor, which waits for the owner's lease to end, and `Finish` removes the old replica |

mod rank;
pub(crate) mod server;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rivven_hashring::DEFAULT_VIRTUAL_NODES;
use rivven_types::NodeId;

use self::{
    rank::{Candidate, Rank},
    server::ShardServer,
};
use super::view::View;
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
    servers: &BTreeMap<TopicId, Vec<ShardServer>>,
    slow: &BTreeSet<NodeId>,
) -> Vec<PartitionCommand> {
    let planned = view.map.topics.shard_sets().filter_map(|set| {
        let servers = servers.get(&set.id).into_iter().flatten();
        let candidates = servers.filter_map(|server| Candidate::new(view, server, slow));
        Planner::new(view, set, candidates.collect()).command()
    });
    planned.collect()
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
    servers: BTreeMap<Slot, Candidate<'a>>,
    /// Built when the first shard moves.
    ring: Option<RingWalks>,
}

impl<'a> Planner<'a> {
    fn new(view: &'a View<'a>, set: &'a Topic, mut servers: BTreeMap<Slot, Candidate<'a>>) -> Self {
        rank::divide(set.partition_count(), &mut servers);
        let mut planner = Self {
            view,
            set,
            servers,
            ring: None,
        };
        for cell in set.cells.iter() {
            let next_owner = successor(cell).or_else(|| planner.owner(cell));
            if let Some(server) = next_owner.and_then(|slot| planner.servers.get_mut(&slot)) {
                server.count += 1;
            }
        }
        planner
    }

    fn command(mut self) -> Option<PartitionCommand> {
        let set = self.set;
        let mut changes = BTreeMap::new();
        for (number, cell) in (0..).zip(set.cells.iter()) {
            let change = match (successor(cell), self.owner(cell)) {
                (Some(to), _) => self.continue_move(cell, to),
                (None, Some(owner)) => self.improve_owner(number, owner),
                (None, None) => self.replace_owner(number, cell),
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
        self.servers.contains_key(&leader.slot).then_some(leader.slot)
    }

    /// Begins to move a shard to a server that asks for it, or that is better than its `owner`.
    fn improve_owner(&mut self, number: u32, owner: Slot) -> Option<Change> {
        let own = *self.servers.get(&owner)?;
        if !own.is_alive || own.tries(number) {
            return None;
        }
        // Without its last shard, a drained node would close to clients before the trial has ended.
        let can_lend = !own.is_drained() || own.count > 1;
        let asking = self.servers.iter().find(|(_, server)| server.tries(number));
        if let Some((&to, _)) = asking.filter(|_| can_lend) {
            return Some(self.begin(owner, to));
        }
        let successors = self.servers.values().filter(|server| server.succeeds(Some(&own)));
        let best = successors.map(|server| server.rank(number)).min()?;
        if !own.gives_way(number, best) {
            return None;
        }
        let to = self.choose(number, best)?;
        Some(self.begin(owner, to))
    }

    /// Elects a server for a shard whose owner is gone. A server that is drained is better than none.
    fn replace_owner(&mut self, number: u32, cell: &Cell) -> Option<Change> {
        let holder = cell.replicas().first()?.slot;
        let alive = self.servers.values().filter(|server| server.is_alive);
        let best = alive.map(|server| server.rank(number)).min();
        let Some(to) = best.and_then(|best| self.choose(number, best)) else {
            return cell.leader().map(|_| Change::sole(Step::Stay, holder, false));
        };
        self.servers.entry(to).and_modify(|server| server.count += 1);
        Some(match to == holder {
            true => Change::sole(Step::Stay, to, true),
            false => Change::sole(Step::Begin(vec![self.view.map.nodes.id(to)]), to, true),
        })
    }

    /// Begins to move a shard from a server that has too many, to one of the first `walk_length` servers on the ring.
    fn even_out(&mut self, number: u32, cell: &Cell, walk_length: usize) -> Option<Change> {
        let owner = self.owner(cell)?;
        let own = *self.servers.get(&owner)?;
        if !own.has_share() || own.tries(number) {
            return None;
        }
        // Otherwise the trials of a deploy would gather the shards of all small sets on its last node.
        let may_return = walk_length == 1 && own.least == 0 && own.has_restarted();
        let shards = self.set.partition_count();
        let takes = |server: &Candidate<'_>| {
            let lacks = server.count < server.least && own.count > own.least;
            let relieves = server.count < server.most && (own.count > own.most || may_return);
            server.takes_spare(number, shards) && (lacks || relieves)
        };
        if !self.servers.values().any(takes) {
            return None;
        }
        let sharers = self.walk(number).filter(|(_, server)| server.has_share());
        let (to, _) = sharers.take(walk_length).find(|(_, server)| takes(server))?;
        (to != owner).then(|| self.begin(owner, to))
    }

    /// Next step of a shard that moves to the server `to`.
    fn continue_move(&self, cell: &Cell, to: Slot) -> Option<Change> {
        let from = cell.removing().next().unwrap_or(to);
        let owner = self.owner(cell);
        let is_elected = from == to || cell.index_of(from).is_none_or(|at| !cell.is_in_sync(at));
        if is_elected {
            return Some(Change::sole(Step::Finish, to, owner == Some(to)));
        }
        let own = owner.and_then(|owner| self.servers.get(&owner));
        let is_wanted = self.servers.get(&to).is_some_and(|server| server.succeeds(own));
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

    /// First step of a move from `owner`. Counts the shard for `to`.
    fn begin(&mut self, owner: Slot, to: Slot) -> Change {
        self.servers.entry(owner).and_modify(|server| server.count -= 1);
        self.servers.entry(to).and_modify(|server| server.count += 1);
        Change {
            step: Step::Begin(vec![self.view.map.nodes.id(to)]),
            in_sync: vec![owner, to],
            leader: Some(owner),
        }
    }

    /// Chooses a server of `rank` for a shard that must move.
    fn choose(&mut self, number: u32, rank: Rank) -> Option<Slot> {
        let equals = self
            .walk(number)
            .filter(|(_, server)| server.rank(number) == rank);
        // Of several with the same excess, this is the first on the ring.
        let (chosen, _) = equals.min_by_key(|(_, server)| server.excess())?;
        Some(chosen)
    }

    /// Live servers, in the order of the ring for the shard `number`.
    fn walk(&mut self, number: u32) -> impl Iterator<Item = (Slot, &Candidate<'a>)> {
        let nodes = &self.view.map.nodes;
        let servers = &self.servers;
        let ring = self.ring.get_or_insert_with(|| {
            let alive = servers.iter().filter(|(_, server)| server.is_alive);
            let ids = Vec::from_iter(alive.map(|(slot, _)| nodes.id(*slot)));
            RingWalks::new(DEFAULT_VIRTUAL_NODES, ids.into_iter(), &self.set.name)
        });
        let slots = ring.walk(number).filter_map(|node| nodes.slot(node));
        slots.filter_map(|slot| Some((slot, servers.get(&slot)?)))
    }

    /// Converts the changes into a command, which names the starts of the servers in them.
    fn describe(&self, changes: BTreeMap<u32, Change>) -> Option<PartitionCommand> {
        let nodes = &self.view.map.nodes;
        let named = changes.values().flat_map(|change| &change.in_sync);
        let named = named.filter(|slot| self.servers.contains_key(slot));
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
