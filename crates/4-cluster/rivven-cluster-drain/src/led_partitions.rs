//! [`Led`]: the partitions that a stop of a node would interrupt. Pure.

use std::collections::BTreeSet;

use rivven_partition::{Partition, PartitionMap};
use rivven_types::NodeId;

use super::status::DrainBlocker;

/// Partitions that depend on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Led {
    /// Led by the node; another one can lead them.
    pub(crate) movable: u64,
    /// Led by the node; no other one can lead them.
    stuck: Count,
    /// Would have too few in-sync replicas for a write.
    below_minimum: Count,
    /// Unreliable nodes that these partitions would miss.
    missed: BTreeSet<NodeId>,
}

/// Number of partitions, and the name of the first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Count {
    partitions: u64,
    example: String,
}

impl Count {
    fn add(&mut self, topic: &str, number: u32) {
        if self.partitions == 0 {
            self.example = format!("{topic}/{number}");
        }
        self.partitions += 1;
    }
}

impl Led {
    /// Partitions of `map` that depend on `node`. `may_lead` tells which other nodes can lead partitions.
    /// Replicas on `unreliable` nodes do not count as in sync.
    pub(crate) fn of(
        map: &PartitionMap,
        node: NodeId,
        may_lead: impl Fn(NodeId) -> bool,
        unreliable: &BTreeSet<NodeId>,
    ) -> Self {
        let mut led = Self::default();
        if map.replicas_of(node) == 0 {
            return led;
        }
        for topic in map.topics() {
            let name = &topic.get().name;
            for (number, partition) in (0..).zip(topic.partitions()) {
                let is_led = partition.leader() == Some(node);
                if is_led && partition.in_sync().any(|other| other != node && may_lead(other)) {
                    led.movable += 1;
                } else if is_led {
                    led.stuck.add(name.as_ref(), number);
                    continue;
                }
                if needs(partition, node, topic.min_in_sync(partition), unreliable) {
                    let others = partition.in_sync().filter(|other| *other != node);
                    led.missed
                        .extend(others.filter(|other| unreliable.contains(other)));
                    led.below_minimum.add(name.as_ref(), number);
                }
            }
        }
        led
    }

    /// Reasons not to stop the node, and the unreliable nodes that partitions would miss.
    pub(super) fn blockers(self) -> (Vec<DrainBlocker>, BTreeSet<NodeId>) {
        let Self {
            movable,
            stuck,
            below_minimum,
            missed,
        } = self;
        let moving = (movable > 0).then_some(DrainBlocker::Leaders { partitions: movable });
        let stuck = (stuck.partitions > 0).then_some(DrainBlocker::NoOtherLeader {
            partitions: stuck.partitions,
            example: stuck.example,
        });
        let below = (below_minimum.partitions > 0).then_some(DrainBlocker::BelowMinimum {
            partitions: below_minimum.partitions,
            example: below_minimum.example,
        });
        (moving.into_iter().chain(stuck).chain(below).collect(), missed)
    }
}

/// Whether the partition accepts writes only with the replica on `node`. A partition that needs all of its replicas for
/// each write is not counted: no time is better than another.
fn needs(partition: Partition<'_>, node: NodeId, minimum: usize, unreliable: &BTreeSet<NodeId>) -> bool {
    let stays = |other: &NodeId| *other != node && !unreliable.contains(other);
    partition.in_sync().count() >= minimum
        && partition.in_sync().filter(stays).count() < minimum
        && partition.replicas().len() > minimum
        && partition.in_sync().any(|replica| replica == node)
}
