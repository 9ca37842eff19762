//! Summary of the partition map for a health report.

use std::collections::{BTreeMap, BTreeSet};

use rivven_partition::{NodeStatus, Partition, PartitionMap, Start, TopicId, TopicRef};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Partitions as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PartitionReport {
    /// Log index of the last change of the assignments.
    pub(super) generation: u64,
    pub(super) total: u64,
    pub(super) leaderless: u64,
    pub(super) under_replicated: u64,
    /// First partition without a live leader.
    pub(super) first_leaderless: Option<ReplicaReport>,
    /// First partition with too few replicas in sync.
    pub(super) first_under_replicated: Option<ReplicaReport>,
    /// Partition with the fewest live replicas that have all acknowledged data.
    pub(super) weakest: Option<ReplicaReport>,
    /// Partitions with a leader, but with fewer live replicas in sync than `min-in-sync-replicas`.
    pub(super) below_minimum: u64,
    /// Led partition with the fewest live replicas in sync beyond its minimum.
    pub(super) tightest: Option<ReplicaReport>,
    pub(super) nodes: BTreeMap<NodeId, Share>,
    /// Nodes that the reporting node considers dead or left.
    pub(super) gone: BTreeSet<NodeId>,
    /// Nodes of which no replica is in sync or eligible.
    pub(super) out_of_sync: BTreeSet<NodeId>,
}

/// Replicas of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReplicaReport {
    pub(super) topic: String,
    pub(super) partition: u32,
    /// Replicas that the topic asks for.
    pub(super) wanted: u64,
    /// Existing replicas.
    pub(super) replicas: u64,
    /// Live replicas with all acknowledged data.
    pub(super) complete: u64,
    /// Live replicas in sync.
    pub(super) in_sync: u64,
    /// `min-in-sync-replicas` of the topic.
    pub(super) minimum: u64,
    /// Whether the minimum follows the number of replicas. Nodes of 0.1.5 send none.
    pub(super) needs_majority: bool,
    /// Nodes that may lead the partition, alive or not.
    pub(super) candidates: Vec<NodeId>,
    /// Node whose replica has failed and is the last copy.
    pub(super) failed_last_copy: Option<NodeId>,
    /// Live nodes whose replicas are unverified after a crash.
    pub(super) unverified: Vec<NodeId>,
    /// Whether the partition has no leader, and its last in-sync replicas were on data directories that are shut out.
    pub(super) disks_are_gone: bool,
    /// Nodes whose storage is missing or older than it was.
    pub(super) lacking: Vec<NodeId>,
    /// Offsets from the greatest that one of those has to the greatest that they know as acknowledged; empty if
    /// only the first is known.
    pub(super) lacked: (u64, u64),
}

impl ReplicaReport {
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// Value of [`ReplicaReport::lacked`].
fn lacked(map: &PartitionMap, key: (TopicId, u32), partition: Partition<'_>) -> (u64, u64) {
    let best = partition.lacking().map(|(_, lacked)| lacked.start).max();
    let acknowledged = partition.lacking().map(|(_, lacked)| lacked.end).max();
    let Some((best, acknowledged)) = best.zip(acknowledged) else {
        return (0, 0);
    };
    // An unclean election gives out offsets again, so a copy from before it may have other data at any of them.
    let mut elections = map.unclean_elections().iter();
    let may_differ = best.offset > 0
        && best.epoch < acknowledged.epoch
        && elections.any(|of| (of.topic, of.partition) == key && of.partition_epoch.0 >= best.epoch.0);
    if may_differ {
        (0, 0)
    } else {
        (best.offset, acknowledged.offset)
    }
}

/// Share of a node in the partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Share {
    pub(super) led: u64,
    pub(super) held: u64,
}

impl PartitionReport {
    /// Summary of `map`, where the nodes in `gone` count as dead.
    pub(super) fn of(map: &PartitionMap, gone: BTreeSet<NodeId>) -> Self {
        let nodes = shares(map);
        let mut report = Self {
            generation: map.generation(),
            out_of_sync: nodes.keys().copied().collect(),
            nodes,
            gone,
            ..Self::default()
        };
        for topic in map.topics() {
            for (number, partition) in (0..).zip(topic.partitions()) {
                let minimum = topic.min_in_sync(partition) as u64;
                report.add((map, topic, minimum), number, partition);
            }
        }
        report
    }

    fn add(
        &mut self,
        (map, topic, minimum): (&PartitionMap, TopicRef<'_>, u64),
        number: u32,
        partition: Partition<'_>,
    ) {
        for node in partition.in_sync().chain(partition.eligible()) {
            self.out_of_sync.remove(&node);
        }
        let wanted = u64::from(topic.replication_factor);
        let lives = |node: &NodeId| !self.gone.contains(node);
        // Without a leader, the last in-sync replicas stay recorded even if their data directories were given up.
        let is_there = |node: &NodeId| {
            let mut starts = partition.in_sync_starts();
            partition.leader().is_some()
                || starts.any(|start| start.node == *node && !is_given_up(map, start))
        };
        let in_sync = partition.in_sync().filter(is_there).filter(lives).count() as u64;
        let complete = in_sync + partition.eligible().filter(lives).count() as u64;
        let is_led = partition.leader().as_ref().is_some_and(lives);
        self.total += 1;
        let is_weakest = self
            .weakest
            .as_ref()
            .is_none_or(|weakest| complete < weakest.complete);
        let tightest = self.tightest.as_ref();
        let is_tightest =
            is_led && tightest.is_none_or(|other| in_sync + other.minimum < other.in_sync + minimum);
        self.below_minimum += u64::from(is_led && in_sync < minimum);
        // Made only for the examples: after a failure, every partition may lack a replica.
        let replicas = || ReplicaReport {
            topic: topic.name.as_str().to_owned(),
            partition: number,
            wanted,
            replicas: partition.replicas().len() as u64,
            complete,
            in_sync,
            minimum,
            needs_majority: topic.effective().needs_majority(),
            candidates: (partition.in_sync().filter(is_there).chain(partition.eligible()))
                .chain(partition.unverified().filter(|node| !lives(node)))
                .collect(),
            failed_last_copy: (partition.failed().find(|node| partition.is_last_copy(*node)))
                .or_else(|| partition.suspended().next()),
            unverified: partition.unverified().filter(lives).collect(),
            disks_are_gone: partition.leader().is_none() && disks_are_gone(map, partition),
            lacking: partition.lacking().map(|(node, _)| node).collect(),
            lacked: lacked(map, (topic.id, number), partition),
        };
        if !is_led {
            self.leaderless += 1;
            self.first_leaderless.get_or_insert_with(replicas);
        }
        if in_sync < wanted {
            self.under_replicated += 1;
            self.first_under_replicated.get_or_insert_with(replicas);
        }
        if is_tightest {
            self.tightest = Some(replicas());
        }
        if is_weakest {
            self.weakest = Some(replicas());
        }
    }
}

fn disks_are_gone(map: &PartitionMap, partition: Partition<'_>) -> bool {
    let mut starts = partition.in_sync_starts().peekable();
    let has_others = partition.eligible().chain(partition.suspended()).next().is_some();
    starts.peek().is_some() && !has_others && starts.all(|start| is_given_up(map, start))
}

/// Whether the data directory of `start` was replaced, or its node removed.
fn is_given_up(map: &PartitionMap, start: Start) -> bool {
    map.node(start.node)
        .is_none_or(|node| node.status == NodeStatus::Removed || node.registration.instance != start.instance)
}

fn shares(map: &PartitionMap) -> BTreeMap<NodeId, Share> {
    let mut shares: BTreeMap<NodeId, Share> = BTreeMap::new();
    for (node, led) in map.leaders_per_node() {
        shares.entry(node).or_default().led = led;
    }
    for (node, held) in map.replicas_per_node() {
        shares.entry(node).or_default().held = held;
    }
    shares
}
