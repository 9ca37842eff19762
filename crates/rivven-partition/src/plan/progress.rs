//! [`NodeProgress`]: the bytes that remain to be copied to each node. A replica needs copying when it moves, when it is
//! rebuilt, or when it has lost its data.

use std::collections::BTreeMap;

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    MovePhase, PartitionMap, RebalanceStatus, Usage,
    cell::{Cell, Slot},
    map::usage::NEARLY_FULL_PERCENT,
};

/// Storage use of one node, and the progress of the replicas that are being copied to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeProgress {
    /// Id of the node.
    pub node: NodeId,
    /// Total size of the node's replicas.
    pub bytes: u64,
    /// Maximum total size of the node's replicas; `None` if the node has not reported a capacity.
    pub capacity_bytes: Option<u64>,
    /// Number of the node's replicas that are not in sync, or that a rebalance has yet to add.
    pub replicas_left: u64,
    /// Bytes that remain to be copied to the replicas counted in `replicas_left`. The full size of a replica is taken
    /// to be the size of the largest replica of its partition.
    pub bytes_left: u64,
    /// Recent rate at which the node's incomplete replicas have grown.
    pub bytes_per_second: u64,
    /// Estimated time to copy `bytes_left` at the rate `bytes_per_second`; `None` while no bytes arrive.
    pub seconds_left: Option<u64>,
    /// Size of the replicas that are to leave the node.
    pub leaving_bytes: u64,
}

impl NodeProgress {
    /// Whether less than a tenth of the capacity is left.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.capacity_bytes
            .is_some_and(|capacity| self.bytes > capacity / 100 * NEARLY_FULL_PERCENT)
    }
}

/// Returns the copy progress of each node that has reported its usage, ordered by node id.
///
/// `usage` does not need the sizes of all partitions. Only partitions that are moving or have an out-of-sync replica
/// matter.
#[must_use]
pub fn progress(map: &PartitionMap, usage: &Usage) -> Vec<NodeProgress> {
    let rows = usage.nodes.iter().map(|(node, reported)| NodeProgress {
        node: *node,
        bytes: reported.bytes,
        capacity_bytes: reported.limits.capacity_bytes,
        ..NodeProgress::default()
    });
    let mut rows: BTreeMap<NodeId, NodeProgress> = rows.map(|row| (row.node, row)).collect();
    let reported = map
        .topics
        .iter()
        .filter(|topic| !usage.topic(topic.id).is_empty());
    for topic in reported {
        for ((number, cell), load) in (0..).zip(topic.cells.iter()).zip(usage.topic(topic.id)) {
            let present: Vec<Slot> = cell.replicas().iter().map(|replica| replica.slot).collect();
            let wanted = destination(map, cell).unwrap_or(&present);
            let complete = cell.in_sync & cell.intact(&map.nodes);
            for slot in wanted {
                let is_complete = cell.among(complete).any(|replica| replica.slot == *slot);
                if let Some(row) = rows.get_mut(&map.nodes.id(*slot)).filter(|_| !is_complete) {
                    let filled = usage
                        .filled
                        .get(&(row.node, topic.id, number))
                        .copied()
                        .unwrap_or(0);
                    row.replicas_left += 1;
                    row.bytes_left = row.bytes_left.saturating_add(load.bytes.saturating_sub(filled));
                }
            }
            for slot in present.iter().filter(|slot| !wanted.contains(slot)) {
                if let Some(row) = rows.get_mut(&map.nodes.id(*slot)) {
                    row.leaving_bytes = row.leaving_bytes.saturating_add(load.bytes);
                }
            }
        }
    }
    for row in rows.values_mut().filter(|row| row.replicas_left > 0) {
        row.bytes_per_second = usage.node(row.node).fill_bytes_per_second;
        row.seconds_left = (row.bytes_per_second > 0).then(|| row.bytes_left.div_ceil(row.bytes_per_second));
    }
    rows.into_values().collect()
}

/// Counts, for each node, the moves of the current rebalance that wait for that node.
///
/// A move waits for a node in two cases: the node has yet to bring its replica in sync, or the partition has no leader
/// and the node could lead it.
#[must_use]
pub fn awaited_nodes(map: &PartitionMap) -> BTreeMap<NodeId, u64> {
    let mut moves = BTreeMap::new();
    let Some(running) = map.rebalance() else {
        return moves;
    };
    for cell in map.topics.replicated().flat_map(|topic| topic.cells.iter()) {
        let planned = cell.moving().filter(|moving| moving.planned);
        let is_pending = planned.is_some_and(|moving| match moving.phase {
            MovePhase::Adding | MovePhase::Undoing => true,
            MovePhase::Queued => running.status == RebalanceStatus::Running,
            MovePhase::Done => running.status == RebalanceStatus::Cancelling,
        });
        let Some(wanted) = destination(map, cell).filter(|_| is_pending) else {
            continue;
        };
        let in_sync = || cell.among(cell.in_sync).map(|replica| replica.slot);
        let count = |slot: Slot| *moves.entry(map.nodes.id(slot)).or_default() += 1;
        if cell.leader().is_none() {
            in_sync().for_each(count);
        } else {
            let is_behind = |slot: &Slot| in_sync().all(|synced| synced != *slot);
            wanted.iter().copied().filter(is_behind).for_each(count);
        }
    }
    moves
}

/// Nodes that will hold the partition's replicas once its current move has ended. `None` if the partition is not
/// moving.
fn destination<'a>(map: &PartitionMap, cell: &'a Cell) -> Option<&'a [Slot]> {
    let moving = cell.moving()?;
    let is_cancelled = map
        .rebalance()
        .is_some_and(|running| running.status == RebalanceStatus::Cancelling);
    let returns = is_cancelled && moving.planned && moving.phase != MovePhase::Undoing;
    Some(if returns { &moving.prior } else { &moving.target })
}
