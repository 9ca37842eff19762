//! [`Log`]: the data plane.

use std::{
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use rivven_cluster::{
    DataPlane, Follow, Lead, LeaderEpoch, Position, Release, TopicId, WeakCluster,
    duties::{Extent, Failure, FailureCause},
    sizes::{ReplicaLoad, StorageLimits},
};
use rivven_types::internal::lock;
use tokio::time::timeout;

use super::{
    adoption,
    disk::Slot,
    holes, overruled, peers, rounds, scrub, serve,
    state::{Condition, Leading, LogOptions, Node, Replica, ReplicaPlacement, Replicas, keeps_data},
    supervisor, upkeep,
};
use crate::{LogStore, protocol::Leader, segments, store::Key};

/// Valid range of the durations in [`LogOptions`].
const TIMES: std::ops::RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_hours(365 * 24);

/// Data plane that stores and replicates the records of all topics, for [`Cluster::start_with`].
///
/// Every node of the cluster that holds replicas needs a `Log`. Use [`LogClient`](crate::LogClient) to append and read.
///
/// [`Cluster::start_with`]: rivven_cluster::Cluster::start_with
pub struct Log {
    replicas: Arc<Replicas>,
    options: LogOptions,
    node: OnceLock<Arc<Node>>,
}

impl Log {
    /// Opens all replicas of `store`. Blocks. A replica that cannot be opened is marked as failed, and is repaired once
    /// the node runs.
    ///
    /// The store belongs to one node of one cluster. If the store has a [directory](LogStore::dir), any other node
    /// refuses to use it.
    ///
    /// # Errors
    /// The store cannot list its replicas, or an option is out of range.
    pub fn open(store: impl LogStore, options: LogOptions) -> io::Result<Self> {
        let times = [options.lag_limit, options.stall_limit, options.upkeep_interval];
        let rates = [options.catch_up_bytes_per_second, options.scrub_bytes_per_second];
        let mut times = times.iter().chain(&options.scrub_interval);
        if !times.all(|time| TIMES.contains(time)) || rates.contains(&0) {
            let cause = format!("times must be from 10 ms to a year, and rates above 0, in {options:?}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, cause));
        }
        let replicas = Arc::new(Replicas {
            store: Box::new(store),
            open: Mutex::default(),
        });
        for key in replicas.store.list()? {
            let replica = replicas.get_or_add(key);
            let mut slot = replica.storage.try_write().map_err(io::Error::other)?;
            if let Err(error) = replica.open(&*replicas.store, &mut slot, false) {
                let (topic, partition) = key;
                tracing::warn!(topic_id = topic.0, partition, %error, "cannot open a replica");
                lock(&replica.state).condition = Condition::after(&error);
            }
        }
        Ok(Self {
            replicas,
            options,
            node: OnceLock::new(),
        })
    }

    /// Handle that shows the replicas of this node, also after the log has been given to a cluster.
    #[must_use]
    pub fn observer(&self) -> LogObserver {
        LogObserver(Arc::downgrade(&self.replicas))
    }

    /// Opens a replica for its duty in `epoch`. Starts to lead the replica if `lead` is given.
    async fn enter(&self, key: Key, epoch: LeaderEpoch, lead: Option<Lead>) -> Option<()> {
        let node = self.node.get()?;
        let replica = self.replicas.get_or_add(key);
        replica.step_down_before(epoch);
        let former = std::mem::replace(&mut lock(&replica.state).placement, ReplicaPlacement::Assigned);
        if former == ReplicaPlacement::Closing {
            node.end_keeping(key);
        }
        if let Some(lead) = &lead {
            node.read_deleted(lead.replica().topic.as_str(), &replica).await;
        }
        let work = move |node: &Arc<Node>, replica: &Arc<Replica>, mut slot: Slot| {
            if slot.is_none() || !replica.is_intact() {
                // Keep deleted files open. They may be the partition's last copy, which only the repair can determine.
                if slot.is_some() && node.replicas.has_lost_files(replica) {
                    return None;
                }
                *slot = None;
                let opened = replica.open(&*node.replicas.store, &mut slot, false);
                if opened
                    .as_ref()
                    .is_err_and(|error| Condition::after(error) == Condition::Damaged)
                {
                    // Mark the replica now. Once a bad sector reads as zeroes, the loss looks like an interrupted
                    // write.
                    node.set_incomplete(key, true);
                }
                opened.map_err(|error| node.fail(replica, &error)).ok()?;
            }
            let storage = slot.as_mut()?;
            // A later leader may have sent a piece before this node has learned of its election.
            let lead = storage.enter(epoch).then_some(lead)??;
            let mut core = Leader::new(lead.me(), epoch, storage, node.options.lag_limit);
            core.handle_view(supervisor::view_of(&node.partitions.assignments(), &lead)?);
            let mut state = lock(&replica.state);
            let leading = state
                .leading
                .get_or_insert_with(|| Leading::new(lead.clone(), core));
            let of = Arc::clone(replica);
            let wake = Arc::clone(&leading.wake);
            node.tasks.spawn_essential(
                "records-leader",
                supervisor::supervise(Arc::clone(node), of, lead, wake),
            );
            Some(())
        };
        node.exclusively_untimed(&replica, work).await?
    }
}

impl Node {
    /// Sets or clears the mark which says that a replica may have lost its last records. Blocks.
    fn set_incomplete(&self, key: Key, is_so: bool) {
        if let Some(dir) = self.replicas.store.dir()
            && let Err(error) = segments::set_incomplete(dir, key, is_so)
        {
            let (topic, partition) = key;
            tracing::warn!(topic_id = topic.0, partition, %error, "cannot change the mark of a damaged replica");
        }
    }
}

impl DataPlane for Log {
    const KEEPS_MINIMUM: bool = true;

    async fn stored(&self) -> Option<Vec<(Key, Position)>> {
        let position = |replica: Arc<Replica>| {
            let summary = lock(&replica.state).summary;
            // The store will not list an empty replica at the next start, so leave it out of the list at a stop too.
            let is_listed = summary.is_none_or(|summary| summary.last != Position::EMPTY);
            is_listed.then(|| {
                (
                    replica.key,
                    summary.map_or(Position::EMPTY, |summary| summary.last),
                )
            })
        };
        Some(self.replicas.all().into_iter().filter_map(position).collect())
    }

    fn storage_dir(&self) -> Option<PathBuf> {
        self.replicas.store.dir().map(Path::to_owned)
    }

    fn extent(&self, key: Key) -> Option<Extent> {
        let Some(replica) = self.replicas.get(key) else {
            return Some(Extent::EMPTY);
        };
        let summary = lock(&replica.state).current()?;
        Some(Extent::new(summary.committed, summary.last))
    }

    fn replica_load(&self, key: Key) -> Option<ReplicaLoad> {
        let bytes = lock(&self.replicas.get(key)?.state).summary?.bytes;
        Some(ReplicaLoad::new(
            bytes,
            self.node.get()?.service.bytes_per_second(key),
        ))
    }

    fn storage_limits(&self) -> StorageLimits {
        let mut limits = StorageLimits::default();
        if let Some(node) = self.node.get() {
            limits.capacity_bytes = node.service.capacity_bytes();
            limits.copy_bytes_per_second = Some(node.copy_bytes_per_second()).filter(|rate| *rate < u64::MAX);
        }
        limits
    }

    async fn started(&self, cluster: &WeakCluster) {
        let replicas = Arc::clone(&self.replicas);
        let options = self.options.clone();
        let Some(node) = Node::new(replicas, options, cluster, peers::send) else {
            return;
        };
        let node = self.node.get_or_init(|| Arc::new(node));
        let added = cluster
            .upgrade()
            .map(|cluster| cluster.add_service(node.service.clone()));
        if let Some(Err(error)) = added {
            tracing::warn!(%error, "the status will lack the records");
        }
        adoption::serve(&cluster.router(), node);
        holes::serve(&cluster.router(), node);
        overruled::serve(&cluster.router(), node);
        // Register these methods last. Nodes of 0.1.5 take them as proof that the methods above are served too.
        serve::register(&cluster.router(), node);
        node.tasks
            .spawn_loop("records-holes", holes::run(Arc::clone(node)));
        node.tasks.spawn_loop(
            "records-assignments",
            supervisor::watch_assignments(Arc::clone(node)),
        );
        node.tasks
            .spawn_loop("records-upkeep", upkeep::run(Arc::clone(node)));
        node.tasks
            .spawn_loop("records-flush", rounds::flush(Arc::clone(node)));
        node.tasks
            .spawn_essential("records-scrub", scrub::run(Arc::clone(node)));
    }

    async fn lead(&self, lead: &Lead) {
        self.enter(lead.replica().key(), lead.epoch(), Some(lead.clone()))
            .await;
    }

    async fn follow(&self, follow: &Follow) {
        self.enter(follow.replica.key(), follow.epoch, None).await;
    }

    async fn release(&self, release: &Release) {
        let Some(replica) = self.replicas.get(release.replica().key()) else {
            return;
        };
        // Appends in progress get their answers, unless a follower hangs. Later appends go to the next leader.
        let status = lock(&replica.state).leading.as_mut().map(|leading| {
            leading.is_releasing = true;
            leading.status.subscribe()
        });
        let is_busy = async || {
            // While a write round has locked the storage, its batches are in neither the queue nor the tail.
            let _storage = replica.storage.read().await;
            let state = lock(&replica.state);
            let leading = state.leading.as_ref();
            leading.is_some_and(|leading| !leading.queue.is_empty() || !leading.tail.is_empty())
        };
        if let Some(mut status) = status {
            let drained = async { while is_busy().await && status.changed().await.is_ok() {} };
            let _ = timeout(self.options.lag_limit, drained).await;
        }
        let mut state = lock(&replica.state);
        (state.summary, state.leading) = (state.current(), None);
    }

    async fn close(&self, closed: &rivven_cluster::Replica) {
        let (Some(node), replica) = (self.node.get(), self.replicas.get_or_add(closed.key())) else {
            return;
        };
        {
            let mut state = lock(&replica.state);
            state.leading = None;
            state.placement = ReplicaPlacement::Closing;
        }
        node.close(&replica).await;
    }

    async fn repair(&self, failure: &Failure) -> bool {
        let (Some(node), replica) = (self.node.get(), self.replicas.get_or_add(failure.replica.key())) else {
            return false;
        };
        if !Box::pin(node.may_take_back(&replica)).await {
            return false;
        }
        let is_last_copy = failure.is_last_copy;
        let is_suspended = failure.cause == FailureCause::Suspended;
        let partition = failure.replica.to_string();
        let discards = lock(&replica.state).condition == Condition::Damaged && !is_last_copy;
        if discards && !node.may_discard(&replica, &partition).await {
            return false;
        }
        let work = move |node: &Arc<Node>, replica: &Arc<Replica>, mut slot: Slot| {
            lock(&replica.state).leading = None;
            let needed = slot.as_mut().filter(|_| is_last_copy);
            if let Some(serves) = needed.and_then(|storage| node.keep_open(replica, storage)) {
                if is_suspended && !serves {
                    drop(
                        node.cluster
                            .fail_replica(replica.key, "its files were deleted or replaced"),
                    );
                }
                return serves;
            }
            *slot = None;
            let store = &*node.replicas.store;
            let deleted = if discards {
                store.delete(replica.key)
            } else {
                Ok(())
            };
            match deleted.and_then(|()| replica.open(store, &mut slot, !is_last_copy)) {
                Ok(()) if discards => {
                    tracing::warn!(partition, "deleted a damaged replica; its leader fills it again")
                }
                Ok(()) => {}
                Err(error) => {
                    tracing::warn!(partition, is_last_copy, %error, "cannot repair a replica");
                    if is_suspended && !keeps_data(&error) {
                        drop(node.cluster.fail_replica(replica.key, &error.to_string()));
                    }
                    let mut state = lock(&replica.state);
                    state.condition = state.condition.max(Condition::after(&error));
                }
            }
            if slot.is_some() {
                node.end_keeping(replica.key);
                node.set_incomplete(replica.key, false);
            }
            slot.is_some()
        };
        node.exclusively_untimed(&replica, work).await == Some(true)
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

/// View of the replicas on one node. From [`Log::observer`]; it does not keep the store open.
#[derive(Clone, Debug)]
pub struct LogObserver(Weak<Replicas>);

/// State of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// Id of the topic.
    pub topic_id: TopicId,
    /// Number of the partition.
    pub partition: u32,
    /// Offsets of the synced records, committed or not.
    pub offsets: Range<u64>,
    /// Offset below which this node knows that all records are committed.
    pub watermark: u64,
    /// Size in the store.
    pub bytes: u64,
    /// Number of records that the slowest running follower lacks; `None` unless this node leads.
    pub lag: Option<u64>,
}

impl LogObserver {
    /// Open replicas, ordered by topic and partition. Does not wait for the disk.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaStatus> {
        let status = |replica: Arc<Replica>| {
            let state = lock(&replica.state);
            let summary = state.summary?;
            let leader = state.leading.as_ref().map(|leading| &leading.core);
            let (topic_id, partition) = replica.key;
            Some(ReplicaStatus {
                topic_id,
                partition,
                offsets: summary.start..summary.last.offset,
                watermark: leader.map_or(summary.watermark, |leader| leader.watermark().offset),
                bytes: summary.bytes,
                lag: leader.map(Leader::lag),
            })
        };
        let all = self.0.upgrade().map(|replicas| replicas.all());
        all.into_iter().flatten().filter_map(status).collect()
    }
}
