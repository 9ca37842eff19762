//! [`Leftovers`]: replicas of earlier starts, which are closed unless this start holds them. Pure: map and time are
//! arguments.

use std::{collections::BTreeMap, time::Duration};

use rivven_partition::{PartitionMap, TopicId};
use rivven_types::NodeId;
use tokio::time::Instant;

use crate::duty::{PartitionKey, Replica};

/// Time that a closed leftover stays in the inventory, so that a start that is cut short is repeated in full.
const CLOSED_MEMORY: Duration = Duration::from_secs(60);

/// Replicas that an earlier start may have stored, and that got no duty in this one.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    open: BTreeMap<PartitionKey, Replica>,
    /// Leftovers that were handed out to be closed, each with the time at which that was done.
    closing: BTreeMap<PartitionKey, Option<Instant>>,
    /// Generation of the map that `open` was last compared with.
    compared: Option<u64>,
}

impl Leftovers {
    pub(super) fn extend(&mut self, replicas: impl IntoIterator<Item = Replica>) {
        let keyed = replicas.into_iter().map(|replica| (replica.key(), replica));
        self.open.extend(keyed);
    }

    /// Notes that a replica has got a duty, so it is no leftover.
    pub(super) fn claim(&mut self, key: PartitionKey) {
        self.open.remove(&key);
        self.closing.remove(&key);
    }

    /// Removes and returns the leftovers that `node` can delete, by a map that is newer than its start.
    pub(super) fn take_surplus(&mut self, map: &PartitionMap, node: NodeId) -> Vec<Replica> {
        if self.compared.replace(map.generation()) == Some(map.generation()) {
            return Vec::new();
        }
        let surplus = self
            .open
            .values()
            .filter(|replica| is_surplus(map, replica.key(), node));
        let surplus: Vec<Replica> = surplus.cloned().collect();
        for replica in &surplus {
            self.open.remove(&replica.key());
            self.closing.insert(replica.key(), None);
        }
        surplus
    }

    /// Notes that a replica was closed. Returns whether it is a leftover, which stays in the inventory for now.
    pub(super) fn closed(&mut self, key: PartitionKey, now: Instant) -> bool {
        let closing = self.closing.get_mut(&key);
        closing.map(|closed| *closed = Some(now)).is_some()
    }

    /// Removes and returns the closed leftovers that can be forgotten; without a time, all of them.
    pub(super) fn take_closed(&mut self, now: Option<Instant>) -> Vec<PartitionKey> {
        let is_due = |closed: Instant| now.is_none_or(|now| now >= closed + CLOSED_MEMORY);
        let due = self
            .closing
            .iter()
            .filter(|(_, closed)| closed.is_some_and(is_due));
        let due: Vec<PartitionKey> = due.map(|(key, _)| *key).collect();
        for key in &due {
            self.closing.remove(key);
        }
        due
    }
}

/// Whether the topic is deleted, or the partition is served without `node`. Otherwise its data may be the last copy.
fn is_surplus(map: &PartitionMap, (topic, number): (TopicId, u32), node: NodeId) -> bool {
    let Some(topic) = map.topic_of(topic) else {
        return true;
    };
    topic.partition(number).is_some_and(|partition| {
        let needed = topic.min_in_sync(partition).min(partition.replicas().len());
        partition.replicas().all(|replica| replica != node)
            && partition.leader().is_some()
            && partition.in_sync().count() >= needed
    })
}
