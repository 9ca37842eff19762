//! [`PartitionManager`]: topics, partitions and their leaders. Changes are replicated; reads are local.

pub(super) mod rebalance;
mod sizes;
mod topic_sizes;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{LeaderError, PartitionLeader, WriteError, requester::leader_in};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle};
use rivven_partition::{
    Applied, Changes, Compacted, NodeStatus, PartitionCommand, PartitionError, PartitionMap, PartitionState,
    Topic, TopicId, TopicSpec, place, with_room,
};
use rivven_raft::Consistency;
use rivven_types::{NodeId, PeerAddr};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::duty::{Duties, DutySource};

/// Longest wait for voters that are starting, when partitions are placed. One node can be ready before the others.
const STARTING_VOTERS_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval of the attempts during that wait.
const STARTING_INTERVAL: Duration = Duration::from_millis(50);

/// Topics and the leaders of their partitions. From `Cluster::partitions`.
///
/// Cheap to clone. Reads are local and never wait. They return the state that this node has applied, which has the
/// changes made through it, and may briefly lack those of other nodes. A leader must therefore send its [`LeaderEpoch`](rivven_partition::LeaderEpoch) with every
/// request, and receivers must reject epochs lower than the highest one that they have seen.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// # use rivven_cluster::{Cluster, ClusterConfig};
/// # let dir = tempfile::tempdir()?;
/// # let cluster = Cluster::start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
/// # cluster.wait_ready(Duration::from_secs(30)).await?;
/// use rivven_cluster::TopicSpec;
///
/// let partitions = cluster.partitions();
/// let mut watch = partitions.watch();
/// let spec = TopicSpec::new(12).replication_factor(1).setting("zones", "hard");
/// partitions.ensure_topic("orders", spec).await?;
///
/// let leader = partitions.leader("orders", 3)?;
/// println!("node {} leads orders/3, with the fencing token {}", leader.node, leader.epoch.0);
/// let map = watch.changed().await; // all assignments, whenever one changes
/// assert_eq!(map.topic("orders").ok_or("no topic")?.partition_count(), 12);
/// # cluster.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// # Settings
///
/// [`TopicSpec::setting`] sets those of a topic, and [`Self::configure`] those of the cluster, which topics without a value
/// of their own use. Keys that begin with `x-` are yours. `rivven-node settings list` prints all keys with their values and
/// defaults, and [`Key::up_to`](rivven_partition::Key::up_to) lists them.
#[derive(Clone, Debug)]
pub struct PartitionManager {
    duties: Weak<DutySource>,
    published: Arc<Published>,
    timeout: Duration,
}

/// Watch on the partition assignments. From [`PartitionManager::watch`].
#[derive(Debug)]
pub struct AssignmentWatch {
    published: Arc<Published>,
    changed: watch::Receiver<u64>,
    /// Generation of the assignments returned last.
    seen: u64,
}

/// New assignments and their changes. From [`AssignmentWatch::next`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AssignmentUpdate {
    /// New assignments.
    pub map: PartitionMap,
    /// Changes since the assignments returned before. An error if the change history does not reach back that far; then
    /// process the whole `map`.
    pub changes: Result<Changes, Compacted>,
}

impl AssignmentWatch {
    /// Current assignments.
    #[must_use]
    pub fn current(&self) -> PartitionMap {
        self.published.read(|state| state.map().clone())
    }

    /// Waits for the next change and returns the latest assignments; intermediate ones are skipped.
    ///
    /// Cancel safety: no change is lost.
    pub async fn changed(&mut self) -> PartitionMap {
        // The sender is part of `published`, which this watch keeps alive, so `changed` cannot fail.
        if self.changed.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        let map = self.current();
        self.seen = map.generation();
        map
    }

    /// Waits for the next change and returns the latest assignments, with the changes since those returned before, or
    /// since the watch started.
    ///
    /// Cancel safety: no change is lost.
    pub async fn next(&mut self) -> AssignmentUpdate {
        let seen = self.seen;
        let map = self.changed().await;
        let changes = map.changes_since(seen);
        AssignmentUpdate { map, changes }
    }
}

impl DutySource {
    /// Handle for programs, which does not keep the node running.
    pub fn manager(self: &Arc<Self>, timeout: Duration) -> PartitionManager {
        PartitionManager {
            duties: Arc::downgrade(self),
            published: Arc::clone(&self.published),
            timeout,
        }
    }

    /// Whether there are at least `wanted` voters, and one of them has not yet registered, become active, or met
    /// gossip.
    fn voters_are_starting(&self, map: &PartitionMap, wanted: usize) -> bool {
        let voters = self
            .raft
            .get()
            .map(|node| node.status().voters)
            .unwrap_or_default();
        let is_starting = |id: &NodeId| match map.node(*id).map(|node| node.status) {
            None | Some(NodeStatus::Joining) => true,
            Some(NodeStatus::Active) => {
                let is_other = *id != self.context.local.node;
                is_other && (self.context.swim.member(*id).is_none() || !self.peers.may_be_alive(*id))
            }
            Some(NodeStatus::Draining | NodeStatus::Down | NodeStatus::Removed) => false,
        };
        let has_restarted = |id: &NodeId| {
            let known = map.node(*id).zip(self.context.transport.peer(*id));
            known.is_some_and(|(node, peer)| peer.boot_epoch > node.registration.boot_epoch)
        };
        voters.len() >= wanted && voters.iter().any(|id| is_starting(id) || has_restarted(id))
    }
}

impl PartitionManager {
    /// Creates a topic and places its partitions on live nodes. Returns once this is durable on a quorum.
    ///
    /// The replication factor defaults to that of the configuration. If too few nodes are live because voters are still
    /// starting, waits up to 5 s for them. A node that has used 85 % of its capacity gets partitions only if they would
    /// otherwise have fewer replicas or zones.
    ///
    /// Cancel safety: if the future is dropped, the topic may still be created.
    ///
    /// # Errors
    /// [`WriteError`]: the topic exists, there are too few nodes, or no quorum answered.
    pub async fn create_topic(&self, name: &str, spec: TopicSpec) -> Result<TopicId, WriteError> {
        let raft = self.running()?;
        let context = self.context()?;
        let peers = self.peers()?;
        let mut spec = spec;
        let factor = *spec
            .replication_factor
            .get_or_insert(context.config.replication_factor);
        spec.virtual_nodes = Some(context.config.virtual_nodes);
        let usage = self.source()?.room().await;
        let placement = |state: &PartitionState| {
            if state.map().topic(name).is_some() {
                return Err(PartitionError::TopicExists {
                    name: name.to_owned(),
                });
            }
            place(
                state,
                &with_room(state, &peers.liveness(state), &usage, factor),
                name,
                &spec,
            )
        };
        let command = self.place(&raft, &placement).await?;
        match self.propose(command).await? {
            Applied::TopicCreated { topic, .. } => {
                if let Some(notice) = self.read(|map| map.topic_of(topic)?.pause_notice()) {
                    tracing::warn!(notice, "created a topic whose writes need every replica");
                }
                Ok(topic)
            }
            other @ (Applied::Changed { .. } | Applied::Unchanged { .. }) => {
                Err(WriteError::unexpected(&other))
            }
        }
    }

    /// Creates a topic unless it exists, and returns its id. An existing topic is not changed.
    ///
    /// Cancel safety: if the future is dropped, the topic may still be created.
    ///
    /// # Errors
    /// [`WriteError`]: there are too few nodes for a new topic, a set of shards has the name, or no quorum answered.
    pub async fn ensure_topic(&self, name: &str, spec: TopicSpec) -> Result<TopicId, WriteError> {
        let refused = match self.create_topic(name, spec).await {
            Err(refused @ WriteError::Partition(PartitionError::TopicExists { .. })) => refused,
            result => return result,
        };
        let state = self.newest(&*self.running()?).await?;
        // It may have been deleted meanwhile, or the name may be that of a set of shards, which stores nothing.
        let topic = state.map().topic(name).filter(|topic| !topic.is_shard_set());
        topic.map(|topic| topic.get().id).ok_or(refused)
    }

    /// Deletes a topic and its partitions. Returns the generation of the assignments without it.
    ///
    /// # Errors
    /// [`WriteError`]: the topic does not exist, or no quorum answered.
    pub async fn delete_topic(&self, name: &str) -> Result<u64, WriteError> {
        let command = PartitionCommand::DeleteTopic {
            name: name.to_owned(),
        };
        Ok(self.propose(command).await?.generation())
    }

    /// Computes a command that places replicas. Tries again for a while if too few nodes are live because voters start.
    async fn place(
        &self,
        raft: &RaftHandle,
        place: &(dyn Fn(&PartitionState) -> Result<PartitionCommand, PartitionError> + Sync),
    ) -> Result<PartitionCommand, WriteError> {
        let deadline = Instant::now() + self.timeout.min(STARTING_VOTERS_TIMEOUT);
        loop {
            let state = self.newest(raft).await?;
            match place(&state) {
                Err(
                    PartitionError::NotEnoughNodes { wanted, .. }
                    | PartitionError::NotEnoughZones { wanted, .. },
                ) if Instant::now() < deadline
                    && self.source()?.voters_are_starting(state.map(), wanted.into()) =>
                {
                    sleep(STARTING_INTERVAL).await;
                }
                placed => return placed.map_err(WriteError::Partition),
            }
        }
    }

    pub(crate) fn running(&self) -> Result<Arc<RaftHandle>, WriteError> {
        Ok(Arc::clone(&self.source()?.raft))
    }

    pub(crate) fn context(&self) -> Result<Arc<Context>, WriteError> {
        Ok(Arc::clone(&self.source()?.context))
    }

    fn source(&self) -> Result<Arc<DutySource>, WriteError> {
        self.duties.upgrade().ok_or_else(WriteError::dropped)
    }

    fn peers(&self) -> Result<Arc<Peers>, WriteError> {
        Ok(Arc::clone(&self.source()?.peers))
    }

    /// Latest committed state, including recent changes through other nodes.
    pub(crate) fn newest<'a>(
        &'a self,
        raft: &'a RaftHandle,
    ) -> BoxFuture<'a, Result<PartitionState, WriteError>> {
        async move {
            let read = raft.read(Consistency::Linearizable, self.timeout, |state| {
                state.partitions.clone()
            });
            let read = read.await.map_err(|error| WriteError::NoLeader {
                cause: error.to_string(),
            })?;
            Ok(read.value)
        }
        .boxed()
    }

    pub(crate) async fn propose(&self, command: PartitionCommand) -> Result<Applied, WriteError> {
        let raft = self.running()?;
        let applied = raft.propose_partitions(command, self.timeout).await?;
        raft.catch_up().await;
        Ok(applied)
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&PartitionMap) -> T) -> T {
        self.published.read(|state| read(state.map()))
    }

    /// Topics that this node knows, in order of creation. [`Self::assignments`] has their partitions.
    #[must_use]
    pub fn topics(&self) -> Vec<Topic> {
        self.published
            .read(|state| state.map().topics().map(|topic| topic.get().clone()).collect())
    }

    /// Leader of a partition. Local, takes a few nanoseconds.
    ///
    /// # Errors
    /// The topic or partition does not exist, or has no leader.
    pub fn leader(&self, topic: &str, partition: u32) -> Result<PartitionLeader, LeaderError> {
        self.published
            .read(|state| leader_in(state.map(), topic, partition))
    }

    /// Application address that `node` registered under `name`, from `endpoints` of its configuration.
    ///
    /// `None` if the node has no such endpoint, or is not known here yet.
    #[must_use]
    pub fn endpoint(&self, node: NodeId, name: &str) -> Option<PeerAddr> {
        self.read(|map| map.node(node)?.registration.endpoints.get(name).cloned())
    }

    /// All nodes, topics and partitions at one generation. Cheap: unchanged parts are shared.
    #[must_use]
    pub fn assignments(&self) -> PartitionMap {
        self.published.read(|state| state.map().clone())
    }

    /// Stream of this node's duties for its partitions: lead, follow, release, close.
    ///
    /// For programs that manage partitions themselves. Programs that store data should use
    /// `Cluster::start_with`: without it every live replica counts as in sync, and
    /// leaders are not asked to release a partition before another takes over. [`Lead::check`](crate::Lead::check) is
    /// safe in both cases: a successor without a confirmed release waits until the lease has expired.
    #[must_use]
    pub fn local(&self) -> Duties {
        let duties = self.duties.upgrade();
        duties.map_or_else(Duties::ended, |duties| duties.duties())
    }

    /// Watches the assignments from now on.
    #[must_use]
    pub fn watch(&self) -> AssignmentWatch {
        // Must precede reading the generation, so that no change in between is missed.
        let changed = self.published.subscribe();
        AssignmentWatch {
            published: Arc::clone(&self.published),
            changed,
            seen: self.published.read(PartitionState::generation),
        }
    }
}
