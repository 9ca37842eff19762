//! [`Candidate`]: how well a server suits a shard, and how many shards it should have.

use std::collections::{BTreeMap, BTreeSet};

use rivven_types::{BootEpoch, NodeId};

use super::server::{ShardServer, work_weight};
use crate::{
    NodeStatus,
    cell::Slot,
    reconcile::{
        balance::is_settled,
        view::{Availability, View},
    },
};

/// A server gets shards from servers that work only while it has failed at most one shard, and one more for each so
/// many in the set. In an outage of the program's database, each such move would close a shard that nobody can gain.
const SHARDS_PER_TOLERATED_FAILURE: usize = 32;

/// Ability of a server to gain a shard, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Proven,
    Untried,
    /// It has failed other shards, and has never gained one.
    Broken,
    /// It has failed this very shard.
    Failed,
}

/// Reasons to give a node no work, from the strongest to the weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reluctance {
    is_drained: bool,
    has_no_weight: bool,
    is_slow: bool,
}

/// Suitability of a server for a shard. Lower is better, and the first field counts most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    fitness: Fitness,
    reluctance: Reluctance,
    /// Makes a shard that has failed everywhere wait at a server that works otherwise.
    is_unproven: bool,
}

/// Server of a set, as the controller sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    server: &'a ShardServer,
    /// Whether it is known to be alive. Any other server keeps its shards, and gets none.
    pub(super) is_alive: bool,
    reluctance: Reluctance,
    /// At least 1, so that servers without a weight share evenly among themselves.
    weight: u64,
    /// Whether the node has been back for long enough to get shards from servers that work.
    is_settled: bool,
    /// Shards that it owns or is about to get, without those that it is about to lose.
    pub(super) count: u64,
    /// Exact share, rounded down and up.
    pub(super) least: u64,
    pub(super) most: u64,
}

impl<'a> Candidate<'a> {
    /// Returns `None` if `server` is not the registered process of its node, or is gone.
    pub(super) fn new(
        view: &View<'_>,
        server: &'a ShardServer,
        slow: &BTreeSet<NodeId>,
    ) -> Option<(Slot, Self)> {
        let nodes = &view.map.nodes;
        let slot = nodes.slot(server.start.node)?;
        let node = nodes.at(slot)?;
        if node.registration.start() != server.start {
            return None;
        }
        let is_alive = match view.of(slot).availability {
            Availability::Available | Availability::Leaving => true,
            Availability::Uncertain { .. } => false,
            Availability::Gone => return None,
        };
        let weight = work_weight(view.map, node, server.is_dataless);
        let candidate = Self {
            server,
            is_alive,
            reluctance: Reluctance {
                is_drained: node.status == NodeStatus::Draining,
                has_no_weight: weight == 0,
                is_slow: slow.contains(&node.id()),
            },
            weight: weight.max(1).into(),
            is_settled: is_settled(view, slot),
            count: 0,
            least: 0,
            most: 0,
        };
        Some((slot, candidate))
    }

    /// Rank for a shard that it has not failed.
    fn general_rank(&self) -> Rank {
        let fitness = if self.server.is_broken() {
            Fitness::Broken
        } else if self.server.is_unproven {
            Fitness::Untried
        } else {
            Fitness::Proven
        };
        Rank {
            fitness,
            reluctance: self.reluctance,
            is_unproven: self.server.is_unproven,
        }
    }

    pub(super) fn rank(&self, number: u32) -> Rank {
        let mut rank = self.general_rank();
        if self.server.failed.contains(&number) {
            rank.fitness = Fitness::Failed;
        }
        rank
    }

    /// Whether this owner of the shard `number` should give it to a server of the rank `other`.
    pub(super) fn gives_way(&self, number: u32, other: Rank) -> bool {
        let own = self.rank(number);
        match own.fitness {
            // Its gain is under way, and will tell.
            Fitness::Untried => other.fitness <= own.fitness && other.reluctance < own.reluctance,
            Fitness::Proven | Fitness::Broken | Fitness::Failed => other < own,
        }
    }

    /// Whether it asks for the shard `number` as its trial.
    pub(super) fn tries(&self, number: u32) -> bool {
        self.server.trial == Some(number) && self.succeeds(None)
    }

    /// Whether it may get a shard from `owner`. A drained server takes shards back only from a broken one.
    pub(super) fn succeeds(&self, owner: Option<&Self>) -> bool {
        self.is_alive && (!self.is_drained() || owner.is_some_and(|owner| owner.server.is_broken()))
    }

    pub(super) const fn is_drained(&self) -> bool {
        self.reluctance.is_drained
    }

    /// Whether it may get the shard `number` of `shards` only to even out the shares.
    pub(super) fn takes_spare(&self, number: u32, shards: u32) -> bool {
        let failed = &self.server.failed;
        let tolerated = 1 + shards as usize / SHARDS_PER_TOLERATED_FAILURE;
        let works = !self.server.is_unproven && failed.len() <= tolerated && !failed.contains(&number);
        works && self.is_settled
    }

    pub(super) const fn has_share(&self) -> bool {
        self.most > 0
    }

    pub(super) fn has_restarted(&self) -> bool {
        self.server.start.boot_epoch > BootEpoch(1)
    }

    /// 0 while it lacks shards, 1 while it has room for one, and then more for each that it has.
    pub(super) const fn excess(&self) -> u64 {
        if self.count < self.least {
            0
        } else if self.count < self.most {
            1
        } else {
            2 + self.count - self.most
        }
    }
}

/// Divides `shards` among the live servers of the best rank, by their weights.
pub(super) fn divide(shards: u32, servers: &mut BTreeMap<Slot, Candidate<'_>>) {
    let alive = servers.values().filter(|server| server.is_alive);
    let best = alive.map(Candidate::general_rank).min();
    let shares = |server: &Candidate<'_>| server.is_alive && Some(server.general_rank()) == best;
    let sharers = servers.values().filter(|server| shares(server));
    let total_weight: u64 = sharers.map(|server| server.weight).sum();
    for server in servers.values_mut().filter(|server| shares(server)) {
        let weighted = u64::from(shards) * server.weight;
        server.least = weighted / total_weight;
        server.most = weighted.div_ceil(total_weight);
    }
}
