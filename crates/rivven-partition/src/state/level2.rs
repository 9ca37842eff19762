//! Effects that begin with level 2 of the feature `rivven`: leader leases and eligible replicas.

use std::{collections::BTreeMap, sync::Arc};

use super::{Effect, PartitionState};
use rivven_settings::InSyncRule;

use crate::{
    LEADER_LEASE_MS, MAX_LEADER_LEASE_MS, MAX_NODES, Partition, PartitionError, Start, TopicId,
    cell::Cell,
    ids::PartitionKey,
    map::history::Changed,
    node::level2::{LeaderLease, Level2},
};

impl PartitionState {
    /// Records the minimum of the leader lease. If the lease has not changed since the generation `settled`, no leader
    /// holds an earlier, longer one any more.
    pub(super) fn set_leader_lease(
        &mut self,
        generation: u64,
        minimum_ms: u64,
        settled: Option<u64>,
    ) -> Effect {
        let current = self.map.leader_lease_ms();
        let mut level2 = self.map.level2.as_deref().cloned().unwrap_or(Level2 {
            lease: LeaderLease {
                minimum_ms: LEADER_LEASE_MS,
                longest_ms: LEADER_LEASE_MS,
                changed: generation,
            },
            keeps_minimum: BTreeMap::new(),
        });
        if settled == Some(level2.lease.changed) {
            level2.lease.longest_ms = current;
        }
        level2.lease.minimum_ms = minimum_ms.clamp(1, MAX_LEADER_LEASE_MS);
        let before = self.map.level2.replace(Arc::new(level2));
        self.note_lease(generation, current);
        if before == self.map.level2 {
            return Effect::none();
        }
        Effect {
            changed: vec![Changed::Settings],
            ..Effect::none()
        }
    }

    /// Records that the lease may have changed from `before_ms`, which leaders may still hold.
    pub(super) fn note_lease(&mut self, generation: u64, before_ms: u64) {
        let current = self.map.leader_lease_ms();
        if let Some(level2) = self.map.level2.as_mut().filter(|_| current != before_ms) {
            let lease = &mut Arc::make_mut(level2).lease;
            lease.longest_ms = lease.longest_ms.max(current);
            lease.changed = generation;
        }
    }

    /// After a recovery, the lost part of the history may have had the default lease.
    pub(super) fn refound_lease(&mut self, generation: u64) {
        if let Some(level2) = &mut self.map.level2 {
            let lease = &mut Arc::make_mut(level2).lease;
            lease.longest_ms = lease.longest_ms.max(LEADER_LEASE_MS);
            lease.changed = generation;
        }
    }

    /// Records that a process acknowledges writes only while `min-in-sync-replicas` are in sync.
    pub(super) fn set_keeps_minimum(&mut self, start: Start) -> Result<Effect, PartitionError> {
        let Some(level2) = &mut self.map.level2 else {
            // The controller records the lease first, after which the node repeats the command.
            return Ok(Effect::none());
        };
        let known = level2.keeps_minimum.get(&start.node);
        if known == Some(&start) {
            return Ok(Effect::none());
        }
        if known.is_none() && level2.keeps_minimum.len() >= MAX_NODES {
            return Err(PartitionError::TooManyNodes);
        }
        Arc::make_mut(level2).keeps_minimum.insert(start.node, start);
        Ok(Effect {
            changed: vec![Changed::Node(start.node)],
            ..Effect::none()
        })
    }

    /// Makes a majority the default minimum.
    ///
    /// No minimum falls, so every eligible replica stays eligible. None becomes eligible either: a replica that left
    /// under the lower minimum may lack writes that were acknowledged since.
    pub(super) fn require_majorities(&mut self) -> Effect {
        if self.map.requires_majorities {
            return Effect::none();
        }
        self.map.requires_majorities = true;
        Effect {
            changed: vec![Changed::Settings],
            ..Effect::none()
        }
    }

    /// Eligible replicas after a partition changes from `was` to `next`, as bits: those that left the in-sync set while
    /// fewer than `min-in-sync-replicas` remain. Since then nothing was acknowledged, so they have everything.
    ///
    /// None while the leader may acknowledge with fewer in-sync replicas. A failed replica counts only if it is
    /// suspended, because the repair of any other may discard its data.
    pub(super) fn eligible(&self, key: PartitionKey, was: &Cell, next: &Cell) -> u32 {
        if self.map.level2.is_none() || self.map.effective().in_sync() != InSyncRule::Reported {
            return 0;
        }
        let keeps = |leader| self.map.keeps_minimum(leader);
        let nodes = &self.map.nodes;
        // A leader that has crashed acknowledges nothing.
        let leader = next.leader().filter(|replica| !nodes.is_unverified(*replica));
        let leader = leader.and_then(|replica| nodes.start_of(replica));
        let needed = self.map.topic_of(key.topic());
        let needed = needed.map_or(0, |topic| topic.min_in_sync(Partition::new(nodes, next)));
        if next.synced().count() >= needed || !leader.is_none_or(keeps) {
            return 0;
        }
        let had = |at: usize| was.is_in_sync(at) || was.is_eligible(at);
        let replicas = next.replicas().iter().enumerate();
        let eligible = replicas
            .filter(|(at, replica)| !next.is_in_sync(*at) && was.index_of(replica.slot).is_some_and(had));
        eligible.fold(0, |bits, (at, _)| bits | 1 << at) & (!next.failed(nodes) | next.suspended(nodes))
    }

    /// Updates the eligible replicas of a topic, or of all, after their minimum or `in-sync` has changed.
    pub(super) fn refresh_eligible(&mut self, topic: Option<TopicId>) -> Vec<Changed> {
        let cells = self.map.topics.cells();
        let affected = cells
            .filter(|(key, cell)| cell.eligible() != 0 && topic.is_none_or(|topic| topic == key.topic()));
        let changed = affected.filter_map(|(key, cell)| {
            let eligible = self.eligible(key, cell, cell);
            (eligible != cell.eligible()).then(|| {
                let mut next = cell.clone();
                next.set_eligible(eligible);
                next.partition_epoch = next.partition_epoch.next();
                (key, next)
            })
        });
        let changed = changed.collect();
        self.replace(changed)
    }
}
