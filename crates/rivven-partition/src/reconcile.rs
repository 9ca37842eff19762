//! Reconciliation: the controller's reaction to live and failed nodes, as a function of the state, with an index for
//! speed.
//!
//! After the death of a node: `index` lists the partitions to examine, `need` decides for each of them whether it
//! needs another leader, and `batch` combines the changes into commands. `repair` moves the replicas of a node that
//! stays away, and `balance` evens out the leaders. `shards` chooses the owners of shards, which have no replicas.

mod balance;
mod batch;
mod index;
mod need;
mod repair;
mod room;
pub(crate) mod shards;
#[cfg(test)]
mod tests;
mod unverified;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rivven_types::NodeId;

use self::{batch::Change, index::Index, need::Need, view::View};
use crate::{
    MAX_CHANGES_PER_RECONCILE, MAX_STATUS_CHANGES_PER_RECONCILE, NodeStatus, PartitionCommand,
    PartitionState, RebalanceCommand, RebalanceStatus, ShardServer, TopicId, Usage,
    cell::Cell,
    ids::PartitionKey,
    policy::{Liveness, Policy},
};

/// Time in ms that a drained node has to return after it was stopped, before it counts as down.
const RESTART_LIMIT_MS: u64 = 60_000;

/// Maximum time in ms for filling a rebalance; afterwards the controller cancels it.
const FILL_LIMIT_MS: u64 = 60_000;

/// Computes the controller's decisions, with an index so that each call costs only as much as has changed.
///
/// The index is only a cache: a reconciler with an empty one makes the same decisions, after examining everything.
///
/// Propose all returned commands, then call it again. Each command contains the epochs that it is based on, so an
/// outdated one is refused without effect.
///
/// - Dead nodes become [`NodeStatus::Down`], live ones [`NodeStatus::Active`].
/// - If the leader of a partition fails, or is draining while another replica can lead, the live in-sync replica with
///   the fewest leaderships for its weight takes over. All such changes form one command, if they fit.
/// - If no in-sync replica is alive, an eligible one leads. Without one, the partition has no leader until an in-sync
///   replica returns; those stay recorded.
/// - A replica whose process has crashed leads only if no intact one can, and a failed one never.
/// - Replicas on nodes that were removed, have weight 0, or have been down for longer than a delay (which doubles with
///   each flap) are rebuilt elsewhere, as are those that stay failed. If a new replica stays failed, this reconciler
///   chooses its node last for an hour.
///   Replication factors are restored, and a running rebalance continues, within the
///   limits of the settings. A replica is removed only when its replacement is in sync.
/// - If nothing else is left to do, leaders are balanced over nodes that have been alive for a while.
///
/// Returns no commands if nothing is to be done, or if no node is alive: the caller itself is alive, so such a view is
/// wrong.
#[derive(Debug, Default)]
pub struct Reconciler {
    policy: Policy,
    index: Index,
    slow: BTreeSet<NodeId>,
    replaced: BTreeSet<NodeId>,
    shard_servers: BTreeMap<TopicId, Vec<ShardServer>>,
    failed_targets: repair::FailedTargets,
    reports: room::Reports,
    /// State that balancing last failed to improve.
    last_attempt: Option<balance::LastAttempt>,
}

impl Reconciler {
    /// Creates a reconciler with an empty index.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            ..Self::default()
        }
    }

    /// Current policy. To change it, create a new reconciler.
    #[must_use]
    pub const fn policy(&self) -> Policy {
        self.policy
    }

    /// Sets the nodes that are slower than the others. Like draining nodes, they hand over each partition that another
    /// replica can lead, and stay in sync.
    pub fn set_slow(&mut self, nodes: BTreeSet<NodeId>) {
        self.slow = nodes;
    }

    /// Sets the removed nodes that are expected back with an empty disk. That disk has the most room for their replicas, so
    /// these wait for it as long as for a node that is down.
    pub fn set_replaced(&mut self, nodes: BTreeSet<NodeId>) {
        self.replaced = nodes;
    }

    /// Sets the processes that serve each [set of shards](crate::PartitionMap::shard_sets). Only they become owners.
    pub fn set_shard_servers(&mut self, servers: BTreeMap<TopicId, Vec<ShardServer>>) {
        self.shard_servers = servers;
    }

    /// Sets the sizes and capacities by which new replicas are placed. They never start a move. Until the first call
    /// there are none, and placement is by count.
    ///
    /// With `None` no copy begins, and [`Self::wants_usage`] tells when one waits. Elections never wait.
    pub fn set_usage(&mut self, usage: Option<Arc<Usage>>) {
        self.reports = room::Reports {
            usage,
            are_wanted: false,
        };
    }

    /// Whether a copy waits for [`Self::set_usage`].
    #[must_use]
    pub const fn wants_usage(&self) -> bool {
        self.reports.are_wanted
    }

    /// Computes the commands that adapt the state to the live nodes; none if it already matches.
    ///
    /// `now_ms` is the caller's wall clock. Only differences to times in the state matter; a difference to the clock of
    /// the previous controller only lengthens or shortens a delay.
    pub fn reconcile(
        &mut self,
        state: &PartitionState,
        members: &BTreeMap<NodeId, Liveness>,
        now_ms: u64,
    ) -> Vec<PartitionCommand> {
        if !members.values().any(|liveness| *liveness == Liveness::Alive) {
            return Vec::new();
        }
        let map = state.map();
        let mut view = View::new(map, (members, &self.slow), self.policy, now_ms);
        let repairs = self.repairs(&mut view);
        let quiet = repairs.elections.is_empty() && repairs.others.is_empty();
        let steps = if repairs.is_complete {
            repair::steps(
                &mut self.index,
                &mut view,
                &self.replaced,
                &mut self.failed_targets,
                &mut self.reports,
            )
        } else {
            Vec::new()
        };
        // Elections come first: partitions without a leader wait for them.
        let mut commands = batch::commands(&view, repairs.elections);
        commands.extend(statuses(&view));
        commands.extend(batch::commands(&view, repairs.others));
        let rebalance = rebalance(&view);
        // Pending handovers still count for their old leaders, so balancing would move too many.
        let calm = quiet && !repairs.waits && steps.is_empty() && rebalance.is_none();
        commands.extend(batch::commands(&view, steps));
        commands.extend(rebalance);
        if calm {
            let moves = balance::moves(&view, &mut self.last_attempt);
            commands.extend(batch::commands(&view, moves));
        }
        commands.extend(shards::commands(&view, &self.shard_servers, &self.slow));
        commands
    }

    /// Changes required by failed and returned nodes.
    ///
    /// Stops examining once it has as many changes as one call may return. So a series of calls examines each partition
    /// a few times, not once for each call.
    fn repairs(&mut self, view: &mut View<'_>) -> Repairs {
        let index = &mut self.index;
        let mut found = Examined::default();
        let mut cursor = view.map.topics.cursor();
        let urgent = index.take_urgent(view);
        let mut left = urgent.iter();
        while found.elections.len() < MAX_CHANGES_PER_RECONCILE
            && let Some(key) = left.next()
        {
            found.look(*key, cursor.cell(*key), view, index);
        }
        index.wait(left.as_slice());
        if found.elections.is_empty() {
            // The changes with the lowest keys of both lists are made, as by a reconciler without an index.
            let mut changes = std::mem::take(&mut found.others);
            let deferred = index.take_deferred();
            let mut left = deferred.iter();
            while found.elections.len().max(found.others.len()) < MAX_CHANGES_PER_RECONCILE
                && let Some(key) = left.next()
            {
                if urgent.binary_search(key).is_err() {
                    found.look(*key, cursor.cell(*key), view, index);
                }
            }
            index.defer(left.as_slice());
            changes.append(&mut found.others);
            changes.sort_by_key(|change| change.key);
            changes.truncate(MAX_CHANGES_PER_RECONCILE);
            found.others = changes;
        }
        index.defer(&found.changing);
        found.decide(view)
    }
}

/// Same as [`Reconciler::reconcile`] with an empty index, for replicas that hold only metadata.
#[must_use]
pub fn reconcile(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    now_ms: u64,
) -> Vec<PartitionCommand> {
    Reconciler::default().reconcile(state, members, now_ms)
}

/// Decided changes, either of leaders or only of in-sync replicas.
struct Repairs {
    elections: Vec<Change>,
    others: Vec<Change>,
    /// Whether a leadership will end later, after a delay or once its leader releases it.
    waits: bool,
    /// Whether no leader is elected and every due partition was examined, so that the index knows all moves.
    is_complete: bool,
}

/// Results of examining partitions.
#[derive(Default)]
struct Examined {
    /// Partitions that need a leader, with their in-sync replicas.
    elections: Vec<(PartitionKey, u32)>,
    others: Vec<Change>,
    /// Partitions that need a change other than an election, also those for which `others` has no room.
    changing: Vec<PartitionKey>,
    waits: bool,
}

impl Examined {
    fn look(&mut self, key: PartitionKey, cell: Option<&Cell>, view: &mut View<'_>, index: &mut Index) {
        #[cfg(test)]
        tests::EXAMINED.set(tests::EXAMINED.get() + 1);
        index.forget(key);
        let Some(cell) = cell else { return };
        match view.need(cell) {
            Need::Settled => index.settle(key, cell, view),
            Need::Wait => {
                index.wait(&[key]);
                self.waits = true;
            }
            Need::Elect { in_sync } => {
                index.wait(&[key]);
                view.remove_leader(cell);
                self.elections.push((key, in_sync));
            }
            Need::Change {
                in_sync,
                leader,
                step,
            } => {
                self.changing.push(key);
                if self.elections.is_empty() && self.others.len() < MAX_CHANGES_PER_RECONCILE {
                    self.others.push(Change {
                        key,
                        in_sync,
                        leader,
                        step,
                    });
                }
            }
        }
    }

    /// Elects the leaders. All remaining leaders must be counted first, to find the nodes with the fewest.
    fn decide(self, view: &mut View<'_>) -> Repairs {
        let mut elections = Vec::with_capacity(self.elections.len());
        let mut cursor = view.map.topics.cursor();
        for (key, in_sync) in self.elections {
            if let Some(cell) = cursor.cell(key) {
                let (leader, in_sync) = view.elect(cell, in_sync);
                elections.push(Change {
                    key,
                    in_sync,
                    leader,
                    step: crate::Step::Stay,
                });
            }
        }
        // Elections come first; the next call, which follows at once, handles the rest.
        let mut others = self.others;
        if !elections.is_empty() {
            others.clear();
        }
        let waits = self.waits;
        Repairs {
            is_complete: elections.is_empty() && others.len() < MAX_CHANGES_PER_RECONCILE,
            elections,
            others,
            waits,
        }
    }
}

/// Status changes of nodes whose liveness contradicts their status.
fn statuses(view: &View<'_>) -> impl Iterator<Item = PartitionCommand> {
    let now_ms = view.now_ms;
    let changed = view.map.nodes().filter_map(move |node| {
        let status = match (node.status, view.liveness(node.id())) {
            (NodeStatus::Joining | NodeStatus::Active, Liveness::Dead | Liveness::Left) => NodeStatus::Down,
            (NodeStatus::Joining | NodeStatus::Down, Liveness::Alive) => NodeStatus::Active,
            (NodeStatus::Draining, Liveness::Dead) => NodeStatus::Down,
            // A node that is only restarted has not failed.
            (NodeStatus::Draining, Liveness::Left)
                if now_ms.saturating_sub(node.since_ms) >= RESTART_LIMIT_MS =>
            {
                NodeStatus::Down
            }
            _ => return None,
        };
        Some(PartitionCommand::SetNodeStatus {
            node: node.id(),
            boot_epoch: node.registration.boot_epoch,
            status,
            at_ms: now_ms,
        })
    });
    changed.take(MAX_STATUS_CHANGES_PER_RECONCILE)
}

/// Ends a completed rebalance, or cancels one that is no longer being filled.
fn rebalance(view: &View<'_>) -> Option<PartitionCommand> {
    let running = view.map.rebalance()?;
    let id = running.id;
    let left = running.queued + running.active;
    let command = match running.status {
        RebalanceStatus::Running if left == 0 => RebalanceCommand::End { id },
        RebalanceStatus::Cancelling if left + running.done == 0 => RebalanceCommand::End { id },
        RebalanceStatus::Filling if view.now_ms.saturating_sub(running.since_ms) > FILL_LIMIT_MS => {
            RebalanceCommand::Cancel { id }
        }
        RebalanceStatus::Running
        | RebalanceStatus::Cancelling
        | RebalanceStatus::Filling
        | RebalanceStatus::Paused => return None,
    };
    Some(PartitionCommand::Rebalance(command))
}
