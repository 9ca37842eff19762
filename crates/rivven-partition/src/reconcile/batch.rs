//! Conversion of changes into commands within the size limits of the log.

use std::collections::BTreeSet;

use super::view::View;
use rivven_settings::InSyncRule;

use crate::{
    MAX_BATCH_BYTES, MAX_CHANGES_PER_COMMAND, PartitionChange, PartitionCommand, Start, Step,
    cell::{Cell, Slot},
    ids::PartitionKey,
};

/// Upper bounds for the encoded size in bytes of a change without its nodes, and of each node in it.
const CHANGE_BYTES: usize = 48;
const NODE_BYTES: usize = 10;

/// Change of one partition.
pub(super) struct Change {
    pub(super) key: PartitionKey,
    /// In-sync replicas, as bits of replica indexes.
    pub(super) in_sync: u32,
    /// Index of the leader.
    pub(super) leader: Option<usize>,
    pub(super) step: Step,
}

/// Splits changes of distinct partitions into commands within the size limits, each sorted.
pub(super) fn commands(view: &View<'_>, mut changes: Vec<Change>) -> Vec<PartitionCommand> {
    changes.sort_unstable_by_key(|change| change.key);
    let mut commands = Vec::new();
    // Changes that withhold a start are kept apart, so that they do not split the commands of the others.
    let mut plain = Batch::default();
    let mut withholding = Batch::default();
    let mut cursor = view.map.topics.cursor();
    for change in changes {
        let Some(cell) = cursor.cell(change.key) else {
            continue;
        };
        let next = describe(view, cell, &change);
        let (named, withheld) = starts(view, cell, &change);
        let bytes = CHANGE_BYTES + NODE_BYTES * (next.in_sync.len() + 1 + listed(&next.step));
        let batch = if withheld == 0 {
            &mut plain
        } else {
            &mut withholding
        };
        let slots = |bits| cell.among(bits).map(|replica| replica.slot);
        let conflicts = slots(named).any(|slot| batch.withheld.contains(&slot))
            || slots(withheld).any(|slot| batch.named.contains(&slot));
        if conflicts
            || batch.changes.len() == MAX_CHANGES_PER_COMMAND
            || batch.bytes + bytes > MAX_BATCH_BYTES
        {
            commands.extend(std::mem::take(batch).command(view));
        }
        batch.bytes += bytes;
        batch.named.extend(slots(named));
        batch.withheld.extend(slots(withheld));
        batch.changes.push(next);
    }
    commands.extend(
        [plain, withholding]
            .into_iter()
            .filter_map(|batch| batch.command(view)),
    );
    commands
}

/// Replicas whose current starts the command of a change must name, and those whose starts it must withhold, as bits.
///
/// A named start counts as in sync. A node that was so with an earlier data directory has yet to prove that.
fn starts(view: &View<'_>, cell: &Cell, change: &Change) -> (u32, u32) {
    let stays = change.in_sync & cell.in_sync;
    let leads = change.leader.map_or(0, |at| 1 << at);
    let withheld = match view.policy.in_sync {
        InSyncRule::Reported => stays & !leads & !cell.bits(|replica| view.map.nodes.is_same_disk(replica)),
        InSyncRule::LiveReplica => 0,
    };
    let known = stays & cell.bits(|replica| view.is_current(replica));
    (
        change.in_sync & !known & !withheld & cell.bits(|replica| view.confirms(replica)),
        withheld,
    )
}

#[derive(Default)]
struct Batch {
    named: BTreeSet<Slot>,
    withheld: BTreeSet<Slot>,
    changes: Vec<PartitionChange>,
    bytes: usize,
}

impl Batch {
    /// `None` without changes.
    fn command(self, view: &View<'_>) -> Option<PartitionCommand> {
        let nodes = self.named.into_iter().filter_map(|slot| view.map.nodes.at(slot));
        let starts: BTreeSet<Start> = nodes.map(|node| node.registration.start()).collect();
        (!self.changes.is_empty()).then(|| PartitionCommand::ChangePartitions {
            starts: starts.into_iter().collect(),
            changes: self.changes,
        })
    }
}

fn listed(step: &Step) -> usize {
    match step {
        Step::Begin(target) => target.len(),
        Step::Stay | Step::Finish | Step::Revert | Step::Forget | Step::HandOver { .. } => 1,
    }
}

/// Converts a change into its logged form, with the in-sync replicas in their order after the step.
fn describe(view: &View<'_>, cell: &Cell, change: &Change) -> PartitionChange {
    let id = |slot: Slot| view.map.nodes.id(slot);
    let synced = |slot: &Slot| {
        let at = cell.index_of(*slot);
        at.is_some_and(|at| change.in_sync & (1 << at) != 0)
    };
    let moving = cell.active_move();
    let replicas = || cell.replicas().iter().map(|replica| replica.slot);
    let in_sync = match (&change.step, moving) {
        (Step::Finish, Some(moving)) => moving.target.iter().copied().filter(synced).map(id).collect(),
        (Step::Revert, Some(moving)) => moving.prior.iter().copied().filter(synced).map(id).collect(),
        _ => replicas().filter(synced).map(id).collect(),
    };
    let leader = change.leader.and_then(|at| cell.replicas().get(at));
    PartitionChange {
        topic: change.key.topic(),
        partition: change.key.partition(),
        leader_epoch: cell.leader_epoch,
        partition_epoch: cell.partition_epoch,
        in_sync,
        leader: leader.map(|replica| id(replica.slot)),
        step: change.step.clone(),
    }
}
