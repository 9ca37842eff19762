//! [`PartitionMap`]: immutable view of nodes, topics and partitions at one generation.

pub(super) mod history;
pub(super) mod leader_history;
pub(crate) mod partition;
pub(crate) mod usage;

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use rivven_settings::{Effective, Settings};
use rivven_types::NodeId;

use self::{
    history::{Changes, Compacted, History},
    leader_history::{LeaderChanges, LeaderHistory},
    partition::Partition,
};
use crate::{
    LEADER_LEASE_MS, LeaderEpoch, Node, Rebalance, Start, Topic, TopicId, UncleanElection,
    ids::PartitionKey,
    node::level2::{LeaderLease, Level2},
    nodes::{Loads, Nodes},
    topic::Topics,
};

/// Nodes, topics and partitions at one generation.
///
/// Immutable and cheap to clone: clones, snapshots and the state itself share unchanged data.
#[derive(Clone, Debug)]
pub struct PartitionMap {
    pub(crate) generation: u64,
    /// Log index of the last change that can affect a plan.
    pub(crate) placed: u64,
    pub(crate) removals: u64,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) loads: Arc<Loads>,
    pub(crate) topics: Arc<Topics>,
    /// Number of partitions over all topics.
    pub(crate) partitions: usize,
    pub(crate) settings: Settings,
    pub(crate) rebalance: Option<Arc<Rebalance>>,
    pub(crate) unclean: Arc<Vec<UncleanElection>>,
    pub(crate) level2: Option<Arc<Level2>>,
    pub(crate) requires_majorities: bool,
    pub(crate) history: History,
    pub(crate) leader_history: LeaderHistory,
}

impl Default for PartitionMap {
    fn default() -> Self {
        Self {
            generation: 0,
            placed: 0,
            removals: 0,
            nodes: Arc::default(),
            loads: Arc::default(),
            topics: Arc::default(),
            partitions: 0,
            settings: Settings::default(),
            rebalance: None,
            unclean: Arc::default(),
            level2: None,
            requires_majorities: false,
            history: History::new(0),
            leader_history: LeaderHistory::new(0),
        }
    }
}

/// Compares the contents; the recorded history may differ.
impl PartialEq for PartitionMap {
    fn eq(&self, other: &Self) -> bool {
        self.generation == other.generation
            && self.placed == other.placed
            && self.removals == other.removals
            && self.nodes == other.nodes
            && self.loads == other.loads
            && self.topics == other.topics
            && self.partitions == other.partitions
            && self.settings == other.settings
            && self.rebalance == other.rebalance
            && self.unclean == other.unclean
            && self.level2 == other.level2
            && self.requires_majorities == other.requires_majorities
    }
}

impl Eq for PartitionMap {}

impl PartitionMap {
    /// Log index of the last change; 0 before the first. Skips ahead after a recovery of the cluster.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Log index of the last change of nodes, topics, replicas or their settings, on which plans are based. Changes of
    /// leaders and in-sync replicas do not count.
    #[must_use]
    pub const fn placement_generation(&self) -> u64 {
        self.placed
    }

    /// Leader of a partition and the epoch of its leadership, which fences earlier leaders.
    ///
    /// `None` if the partition does not exist or has no leader; [`Self::partition`] distinguishes the two.
    #[must_use]
    pub fn leader(&self, topic: &str, partition: u32) -> Option<(NodeId, LeaderEpoch)> {
        let cell = self.topics.by_name(topic)?.cells.get(partition)?;
        let leader = cell.leader()?;
        Some((self.nodes.id(leader.slot), cell.leader_epoch))
    }

    /// Partition of the topic `topic`.
    #[must_use]
    pub fn partition(&self, topic: &str, partition: u32) -> Option<Partition<'_>> {
        let cell = self.topics.by_name(topic)?.cells.get(partition)?;
        Some(Partition::new(&self.nodes, cell))
    }

    /// Partition of the topic with the given id.
    #[must_use]
    pub fn partition_of(&self, topic: TopicId, partition: u32) -> Option<Partition<'_>> {
        let cell = self.topics.cell(PartitionKey::new(topic, partition)?)?;
        Some(Partition::new(&self.nodes, cell))
    }

    /// Topic by name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<TopicRef<'_>> {
        let topic = self.topics.by_name(name)?;
        Some(TopicRef { map: self, topic })
    }

    /// Topic by id.
    #[must_use]
    pub fn topic_of(&self, id: TopicId) -> Option<TopicRef<'_>> {
        let topic = self.topics.get(id)?;
        Some(TopicRef { map: self, topic })
    }

    /// Topics in order of creation, without [sets of shards](Self::shard_sets).
    pub fn topics(&self) -> impl Iterator<Item = TopicRef<'_>> {
        self.topics
            .replicated()
            .map(|topic| TopicRef { map: self, topic })
    }

    /// Sets of shards, in order of creation. The owner of a shard is the leader of its partition.
    ///
    /// A set is found by its name like a topic, and counts towards the limits of topics and partitions. It has no data, so
    /// it is no part of the replicas and leaders of a node, of a rebalance or of a backup of records.
    pub fn shard_sets(&self) -> impl Iterator<Item = TopicRef<'_>> {
        self.topics
            .shard_sets()
            .map(|topic| TopicRef { map: self, topic })
    }

    /// Whether a node owns a shard, or leads a partition.
    #[must_use]
    pub fn owns_any(&self, node: NodeId) -> bool {
        let mut shards = self.shard_sets().flat_map(TopicRef::partitions);
        self.leaders_of(node) > 0 || shards.any(|shard| shard.leader() == Some(node))
    }

    /// Number of topics.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Number of partitions over all topics.
    #[must_use]
    pub const fn partition_count(&self) -> usize {
        self.partitions
    }

    /// Registered node by id.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(node)
    }

    /// Total number of node removals.
    ///
    /// Never decreases. If another instance takes the id of a removed node, the removal still counts, since the removed
    /// instance keeps its secrets.
    #[must_use]
    pub const fn removals(&self) -> u64 {
        self.removals
    }

    /// Registered nodes in order of their ids, including removed ones.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.by_id()
    }

    /// Explicit settings of the cluster.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Effective settings of the cluster, including defaults.
    #[must_use]
    pub fn effective(&self) -> Effective<'_> {
        self.effective_for(None, 1)
    }

    fn effective_for<'a>(&'a self, topic: Option<&'a Settings>, replicas: usize) -> Effective<'a> {
        let effective = Effective::new(topic, &self.settings);
        match self.requires_majorities {
            true => effective.with_majority_of(replicas),
            false => effective,
        }
    }

    /// Whether `min-in-sync-replicas` is a majority by default. `false` until level 10 of the feature `rivven` is
    /// finalised and the controller has recorded that.
    #[must_use]
    pub const fn requires_majorities(&self) -> bool {
        self.requires_majorities
    }

    /// Recorded lease of partition leaders. `None` until the controller has recorded it.
    #[must_use]
    pub fn leader_lease(&self) -> Option<LeaderLease> {
        self.level2.as_ref().map(|level2| level2.lease)
    }

    /// Lease in milliseconds that a leader gets with every confirmation of its leadership.
    #[must_use]
    pub fn leader_lease_ms(&self) -> u64 {
        let minimum = self.leader_lease().map(|lease| lease.minimum_ms);
        minimum.map_or(LEADER_LEASE_MS, |minimum| {
            minimum.max(self.settings.leader_lease_ms())
        })
    }

    /// Longest lease in milliseconds that an earlier leader may still hold: a successor waits for it.
    #[must_use]
    pub fn longest_leader_lease_ms(&self) -> u64 {
        self.leader_lease()
            .map_or(LEADER_LEASE_MS, |lease| lease.longest_ms)
    }

    /// Whether this process acknowledges writes only while `min-in-sync-replicas` are in sync.
    #[must_use]
    pub fn keeps_minimum(&self, start: Start) -> bool {
        let level2 = self.level2.as_ref();
        level2.is_some_and(|level2| level2.keeps_minimum.get(&start.node) == Some(&start))
    }

    /// Running rebalance, if any.
    #[must_use]
    pub fn rebalance(&self) -> Option<&Rebalance> {
        self.rebalance.as_deref()
    }

    /// Latest unclean elections, oldest first.
    #[must_use]
    pub fn unclean_elections(&self) -> &[UncleanElection] {
        &self.unclean
    }

    /// Changes since a generation.
    ///
    /// # Errors
    /// [`Compacted`]: they are no longer known. Read the whole map and continue from its generation.
    pub fn changes_since(&self, generation: u64) -> Result<Changes, Compacted> {
        self.history.changes(generation, self.generation)
    }

    /// Number of partitions that a node leads.
    #[must_use]
    pub fn leaders_of(&self, node: NodeId) -> u32 {
        self.nodes
            .slot(node)
            .map_or(0, |slot| self.loads.of(slot).leaders)
    }

    /// Number of replicas that a node holds, including those being added.
    #[must_use]
    pub fn replicas_of(&self, node: NodeId) -> u32 {
        self.nodes
            .slot(node)
            .map_or(0, |slot| self.loads.of(slot).replicas)
    }

    /// Number of partitions that each node leads; nodes without any are omitted.
    #[must_use]
    pub fn leaders_per_node(&self) -> BTreeMap<NodeId, u64> {
        self.per_node(|node| self.leaders_of(node))
    }

    /// Number of replicas that each node holds; nodes without any are omitted.
    #[must_use]
    pub fn replicas_per_node(&self) -> BTreeMap<NodeId, u64> {
        self.per_node(|node| self.replicas_of(node))
    }

    fn per_node(&self, count: impl Fn(NodeId) -> u32) -> BTreeMap<NodeId, u64> {
        let counts = self.nodes.by_id().map(|node| (node.id(), count(node.id())));
        counts
            .filter(|(_, count)| *count > 0)
            .map(|(node, count)| (node, count.into()))
            .collect()
    }

    /// Approximate memory usage of topics and partitions in bytes.
    #[must_use]
    pub fn heap_size(&self) -> usize {
        self.topics.heap_size()
    }
}

/// Topic in a map.
#[derive(Clone, Copy, Debug)]
pub struct TopicRef<'a> {
    map: &'a PartitionMap,
    topic: &'a Topic,
}

impl Deref for TopicRef<'_> {
    type Target = Topic;

    fn deref(&self) -> &Topic {
        self.topic
    }
}

impl<'a> TopicRef<'a> {
    /// Topic with the lifetime of the map.
    #[must_use]
    pub const fn get(self) -> &'a Topic {
        self.topic
    }

    /// Partitions in order of their numbers.
    pub fn partitions(self) -> impl Iterator<Item = Partition<'a>> {
        let nodes = &self.map.nodes;
        self.topic.cells.iter().map(|cell| Partition::new(nodes, cell))
    }

    /// Partition by number.
    #[must_use]
    pub fn partition(self, number: u32) -> Option<Partition<'a>> {
        let cell = self.topic.cells.get(number)?;
        Some(Partition::new(&self.map.nodes, cell))
    }

    /// Partition for a record key, by the fixed hash function of the ring specification.
    #[must_use]
    pub fn partition_for_key(self, key: &[u8]) -> u32 {
        rivven_hashring::key_partition(key, self.topic.partition_count())
    }

    /// Effective settings of the topic, including cluster settings and defaults.
    #[must_use]
    pub fn effective(self) -> Effective<'a> {
        let replicas = self.topic.replication_factor.into();
        self.map.effective_for(Some(&self.topic.settings), replicas)
    }

    /// Number of in-sync replicas that a partition of this topic needs to acknowledge a write.
    ///
    /// A majority is one of the replicas that the partition has, without those that are being added. So a higher
    /// replication factor takes effect once the new replicas are in sync, and no write waits for their copy.
    #[must_use]
    pub fn min_in_sync(self, partition: Partition<'_>) -> usize {
        self.min_in_sync_among(partition.replicas().len() - partition.adding().count())
    }

    /// [`Self::min_in_sync`] of a partition with this many replicas.
    pub(crate) fn min_in_sync_among(self, replicas: usize) -> usize {
        let replicas = replicas.min(self.topic.replication_factor.into());
        let effective = self.map.effective_for(Some(&self.topic.settings), replicas);
        effective.min_in_sync()
    }

    /// Notice for the creator of a topic whose majority is all of its replicas; `None` for other topics.
    #[must_use]
    pub fn pause_notice(self) -> Option<String> {
        let name = &self.topic.name;
        (self.topic.replication_factor == 2 && self.effective().needs_majority()).then(|| {
            format!(
                "topic {name} has two replicas and needs both for each write, so its writes pause while one of their \
                 nodes restarts; give it three replicas to avoid that"
            )
        })
    }
}

impl PartitionMap {
    /// Changes since a generation that matter for routing to `topics`, which are ascending.
    ///
    /// # Errors
    /// [`Compacted`]: they are no longer known.
    #[doc(hidden)]
    pub fn leader_changes_since(
        &self,
        generation: u64,
        topics: &[TopicId],
    ) -> Result<LeaderChanges, Compacted> {
        self.leader_history.changes(generation, topics)
    }
}
