//! State machine that derives duties from the assignments. Pure: map and time are arguments.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
    time::Duration,
};

use rivven_cluster_controller::lease::outlast;
use rivven_partition::{LeaderEpoch, Partition, PartitionMap, Start, Topic, TopicId, TopicName};
use rivven_types::NodeId;
use tokio::time::Instant;

use super::replica::PartitionKey;

/// Partitions that are examined before other tasks, such as the heartbeats of Raft, get a turn.
const PARTITIONS_PER_TURN: usize = 4096;

/// Time that a new leader waits for an earlier one that may still act, from when it learns of its own leadership.
///
/// The earlier lease started before the change was committed, so it expires first.
fn successor_wait(map: &PartitionMap) -> Duration {
    outlast(map.longest_leader_lease_ms())
}

/// Last duty delivered for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivered {
    /// The last duty is void, and the current one is due.
    Void,
    Follow {
        leader: Option<NodeId>,
        epoch: LeaderEpoch,
    },
    /// No duty yet: an earlier leader may act until then. A duty to follow may have been delivered before.
    Wait {
        epoch: LeaderEpoch,
        until: Instant,
    },
    Lead {
        epoch: LeaderEpoch,
    },
    Release {
        epoch: LeaderEpoch,
    },
}

/// Duty to deliver, without its context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Lead {
        epoch: LeaderEpoch,
    },
    Follow {
        leader: Option<Start>,
        epoch: LeaderEpoch,
    },
    Release {
        epoch: LeaderEpoch,
        to: Option<NodeId>,
    },
    Close,
}

/// Duties of one process.
#[derive(Debug)]
pub(super) struct Machine {
    me: Start,
    /// Set of shards whose duties are delivered. `None` stands for all topics with data.
    shard_set: Option<TopicName>,
    /// Time to wait for an earlier leader that may still act.
    successor_wait: fn(&PartitionMap) -> Duration,
    /// Generation up to which all changes were processed. `None` before the first one.
    seen: Option<u64>,
    delivered: BTreeMap<PartitionKey, (TopicName, Delivered)>,
    /// Partitions to examine.
    dirty: BTreeSet<PartitionKey>,
    /// Topics of which all partitions are to be examined. They move to `dirty` one at a time.
    dirty_topics: BTreeSet<TopicId>,
    /// Number of partitions examined in this turn.
    examined: usize,
    /// Ends of waits for earlier leaders.
    waits: BTreeSet<(Instant, PartitionKey)>,
}

impl Machine {
    pub(super) const fn new(me: Start) -> Self {
        Self {
            me,
            shard_set: None,
            successor_wait,
            seen: None,
            delivered: BTreeMap::new(),
            dirty: BTreeSet::new(),
            dirty_topics: BTreeSet::new(),
            examined: 0,
            waits: BTreeSet::new(),
        }
    }

    /// Machine for the shards of the set `name` only.
    pub(super) fn for_shards(me: Start, name: TopicName) -> Self {
        Self {
            shard_set: Some(name),
            ..Self::new(me)
        }
    }

    fn covers(&self, topic: &Topic) -> bool {
        match &self.shard_set {
            Some(name) => topic.name == *name && topic.is_shard_set(),
            None => !topic.is_shard_set(),
        }
    }

    /// Collects the changes up to `map`.
    pub(super) fn note(&mut self, map: &PartitionMap) {
        let before = self.seen.replace(map.generation());
        if before == Some(map.generation()) {
            return;
        }
        match before.map(|generation| map.changes_since(generation)) {
            Some(Ok(changes)) => {
                self.dirty.extend(changes.partitions);
                self.dirty_topics.extend(changes.topics);
            }
            // First call, or the change history does not reach back far enough.
            Some(Err(_)) | None => {
                let last_of_each = successors(self.delivered.last_key_value(), |((topic, _), _)| {
                    self.delivered.range(..(*topic, 0)).next_back()
                });
                self.dirty_topics
                    .extend(last_of_each.map(|((topic, _), _)| *topic));
                match self.shard_set {
                    Some(_) => self.dirty_topics.extend(map.shard_sets().map(|set| set.id)),
                    None => self.dirty_topics.extend(map.topics().map(|topic| topic.id)),
                }
            }
        }
    }

    /// Takes the lowest key to examine, so that a deleted topic is closed before a new one of its name begins.
    fn pop_dirty(&mut self, map: &PartitionMap) -> Option<PartitionKey> {
        while let Some(&topic) = self.dirty_topics.first()
            && self.dirty.first().is_none_or(|(first, _)| topic <= *first)
        {
            self.dirty_topics.pop_first();
            self.note_topic(map, topic);
        }
        self.dirty.pop_first()
    }

    fn note_topic(&mut self, map: &PartitionMap, topic: TopicId) {
        let count = map.topic_of(topic).map_or(0, |topic| topic.partition_count());
        self.dirty.extend((0..count).map(|partition| (topic, partition)));
        let delivered = self.delivered.range((topic, 0)..=(topic, u32::MAX));
        self.dirty.extend(delivered.map(|(key, _)| *key));
    }

    /// Time of the next examination if nothing changes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waits.first().map(|(until, _)| *until)
    }

    /// Makes the current duty of a partition due again.
    pub(super) fn repeat(&mut self, key: PartitionKey) {
        let delivered = self.delivered.get_mut(&key).map(|(_, delivered)| delivered);
        // A wait ends with a new duty anyway.
        if let Some(delivered) = delivered.filter(|delivered| !matches!(delivered, Delivered::Wait { .. })) {
            *delivered = Delivered::Void;
            self.dirty.insert(key);
        }
    }

    /// Whether partitions wait to be examined.
    pub(super) fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.dirty_topics.is_empty()
    }

    /// Next duty. `None` ends the turn; [`Self::has_work`] tells whether another one must follow.
    pub(super) fn pop(
        &mut self,
        map: &PartitionMap,
        now: Instant,
    ) -> Option<(PartitionKey, TopicName, Step)> {
        while let Some((_, key)) = self.waits.first().copied().filter(|(until, _)| *until <= now) {
            self.waits.pop_first();
            self.dirty.insert(key);
        }
        while self.examined < PARTITIONS_PER_TURN
            && let Some(key) = self.pop_dirty(map)
        {
            self.examined += 1;
            if let Some((name, step)) = self.examine(key, map, now) {
                return Some((key, name, step));
            }
        }
        self.examined = 0;
        None
    }

    /// Examines one partition and records its duty.
    fn examine(&mut self, key: PartitionKey, map: &PartitionMap, now: Instant) -> Option<(TopicName, Step)> {
        let held = map.partition_of(key.0, key.1).zip(map.topic_of(key.0));
        let held = held.filter(|(_, topic)| self.covers(topic));
        let held = held.filter(|(partition, _)| partition.replicas().any(|node| node == self.me.node));
        let before = self.delivered.get(&key).map(|(_, delivered)| *delivered);
        let Some((partition, topic)) = held else {
            self.forget_wait(before, key);
            return self.delivered.remove(&key).map(|(name, _)| (name, Step::Close));
        };
        let name = topic.name.clone();
        let (delivered, step) = if partition.leader_start() == Some(self.me) {
            leading(partition, before, (now, (self.successor_wait)(map)))
        } else {
            following(partition, before)
        };
        self.forget_wait(before, key);
        if let Delivered::Wait { until, .. } = delivered {
            self.waits.insert((until, key));
        }
        self.delivered.insert(key, (name.clone(), delivered));
        step.map(|step| (name, step))
    }

    fn forget_wait(&mut self, delivered: Option<Delivered>, key: PartitionKey) {
        if let Some(Delivered::Wait { until, .. }) = delivered {
            self.waits.remove(&(until, key));
        }
    }
}

fn following(partition: Partition<'_>, before: Option<Delivered>) -> (Delivered, Option<Step>) {
    let epoch = partition.leader_epoch();
    let leader = partition.leader();
    let delivered = Delivered::Follow { leader, epoch };
    let step = Step::Follow {
        leader: partition.leader_start(),
        epoch,
    };
    (delivered, (before != Some(delivered)).then_some(step))
}

fn leading(
    partition: Partition<'_>,
    before: Option<Delivered>,
    time: (Instant, Duration),
) -> (Delivered, Option<Step>) {
    let epoch = partition.leader_epoch();
    if let Some(until) = wait(partition, before, time) {
        return (Delivered::Wait { epoch, until }, None);
    }
    if let Some(to) = partition.hand_over_to() {
        let delivered = Delivered::Release { epoch };
        let asked = before == Some(delivered) || partition.is_released();
        let to = Some(to);
        return (delivered, (!asked).then_some(Step::Release { epoch, to }));
    }
    let delivered = Delivered::Lead { epoch };
    (
        delivered,
        (before != Some(delivered)).then_some(Step::Lead { epoch }),
    )
}

/// Time until which an earlier leader may act, if there is one.
///
/// If the next epoch has the same leader, no other node led in between: the leader was asked to release the partition
/// and then keeps it.
fn wait(
    partition: Partition<'_>,
    before: Option<Delivered>,
    (now, successor_wait): (Instant, Duration),
) -> Option<Instant> {
    let epoch = partition.leader_epoch().0;
    let same = |of: LeaderEpoch| of.0 == epoch || of.0 + 1 == epoch;
    match before {
        Some(Delivered::Lead { epoch } | Delivered::Release { epoch }) if same(epoch) => None,
        Some(Delivered::Wait { epoch, until }) if same(epoch) => (until > now).then_some(until),
        _ => (!partition.is_cleared()).then(|| now + successor_wait),
    }
}

#[cfg(test)]
pub(super) mod tests;
