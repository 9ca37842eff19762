//! Loads the records of a backup into a restored cluster, on the node that was restored.
//!
//! `rivven-node backup restore` leaves a [`LoadOrder`] in the data directory. The node works through it in rounds, and strikes
//! out each topic that is done. A topic that cannot be loaded does not hold up the others.

pub(crate) mod order;
pub(crate) mod report;
mod step;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use rivven_cluster::{
    Cluster, Consistency, NodeId, PartitionManager, StartError, TopicSpec, disk,
    identity::Authorities,
    topics::{NodeStatus, Partition, PartitionMap, TopicChange},
    transport::Provider,
};
use rivven_log::RESTORING_SETTING;
use rivven_types::{Explain, Explanation, codes};
use tokio::time::{Instant, sleep};

use self::{
    order::{COMMAND_KEY, LOAD_DIR, LOAD_KEY, LOAD_LOCK, LoadOrder, OrderedSource, OrderedTopic},
    report::{Activity, LoadReport, Obstacle},
    step::{Blocker, Leader, PartitionView, Step, TopicView},
};
use crate::{
    AT_ONCE,
    archive::{Archive, Selection},
    backups::Backups,
    directory::list,
    error::ArchiveError,
    manifest::SavedTopic,
    progress::Progress,
    restore::RestoreTarget,
};

/// Pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The pause after a failed attempt doubles up to this length.
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);

/// Starts the load if `data_dir` has an order.
pub(crate) fn start(cluster: &Cluster, data_dir: &Path) -> Result<Option<Arc<LoadReport>>, StartError> {
    let dir = data_dir.join(LOAD_DIR);
    if !disk::is_dir(&dir) {
        return Ok(None);
    }
    let dir = std::path::absolute(&dir).unwrap_or(dir);
    let report = Arc::new(LoadReport::new(&dir));
    cluster.add_service(report.clone())?;
    let loader = Loader {
        dir,
        backups: cluster.into(),
        partitions: cluster.partitions(),
        provider: cluster.identity().provider().clone(),
        report: Arc::clone(&report),
        retries: BTreeMap::new(),
    };
    drop(
        cluster
            .tasks()
            .spawn_essential("load-records", Box::pin(loader.run())),
    );
    Ok(Some(report))
}

struct Loader {
    dir: PathBuf,
    backups: Backups,
    partitions: PartitionManager,
    provider: Provider,
    report: Arc<LoadReport>,
    /// Topics whose last attempt has failed.
    retries: BTreeMap<String, Retry>,
}

struct Retry {
    at: Instant,
    pause: Duration,
}

impl Loader {
    async fn run(mut self) {
        loop {
            match Box::pin(self.round()).await {
                Ok(true) => break,
                Ok(false) => self.report.set_obstacle("", None),
                Err(error) => {
                    self.report.set_activity(Activity::Idle);
                    self.report.set_obstacle("", Some(Obstacle::of_order(&error)));
                }
            }
            sleep(ROUND_PAUSE).await;
        }
        self.report.finish();
        tracing::info!("no records of the backup are left to load");
    }

    /// Takes the next step with each topic. Returns whether the load has ended.
    async fn round(&mut self) -> Result<bool, ArchiveError> {
        let dir = self.dir.clone();
        let read = self.backups.blocking(move || LoadOrder::read(&dir)).await?;
        let mut order = read.unwrap_or_default();
        let mut awaited: Option<BTreeSet<NodeId>> = None;
        for topic in order.topics.clone() {
            match Box::pin(self.advance(&mut order, &topic)).await {
                Step::Done => {
                    order.topics.retain(|other| other.name != topic.name);
                    self.store(&order).await?;
                    self.report.set_obstacle(&topic.name, None);
                }
                Step::Wait(nodes) => {
                    awaited.get_or_insert_default().extend(nodes);
                    self.report.set_obstacle(&topic.name, None);
                }
                Step::Blocked(blocker) => {
                    let obstacle = Obstacle::of_blocker(&blocker, &order.origin, &topic.name);
                    self.report.set_obstacle(&topic.name, Some(obstacle));
                }
                Step::Create | Step::Fill { .. } => {}
            }
        }
        if !order.topics.is_empty() {
            self.report
                .set_activity(awaited.map_or(Activity::Idle, Activity::Waiting));
            return Ok(false);
        }
        let dir = self.dir.clone();
        self.backups.blocking(move || LoadOrder::remove(&dir)).await?;
        Ok(true)
    }

    async fn store(&self, order: &LoadOrder) -> Result<(), ArchiveError> {
        let dir = self.dir.clone();
        let order = order.clone();
        self.backups.blocking(move || order.write(&dir)).await
    }

    /// Loads the topic if it is ready, and returns the step that is still to be taken.
    async fn advance(&mut self, order: &mut LoadOrder, topic: &OrderedTopic) -> Step {
        let (step, _) = self.survey(topic).await;
        if topic.is_new && step == Step::Blocked(Blocker::InUse) && self.has_command_run(order).await {
            return Step::Done;
        }
        let retry = self.retries.get(&topic.name);
        let is_due = retry.is_none_or(|retry| Instant::now() >= retry.at);
        if !matches!(step, Step::Create | Step::Fill { .. }) || !is_due {
            return step;
        }
        let pause = retry.map_or(ROUND_PAUSE, |retry| MAX_RETRY_PAUSE.min(retry.pause * 2));
        match Box::pin(self.load_locked(order, topic)).await {
            Ok(step) => step,
            Err(error) => {
                tracing::warn!(topic = topic.name, error = ?error.cause, "the records of a topic are not loaded");
                let obstacle = Obstacle::of_attempt(&error, &order.origin, &topic.name);
                self.report.set_obstacle(&topic.name, Some(obstacle));
                let at = Instant::now() + pause;
                self.retries.insert(topic.name.clone(), Retry { at, pause });
                step
            }
        }
    }

    async fn has_command_run(&self, order: &LoadOrder) -> bool {
        let entry = self.backups.kv.get(COMMAND_KEY, Consistency::Linearizable).await;
        entry
            .ok()
            .flatten()
            .is_some_and(|entry| entry.value == order.restored_ms.to_string())
    }

    /// Finds the state of a topic, and the next step.
    async fn survey(&self, topic: &OrderedTopic) -> (Step, Option<TopicView>) {
        let name = &topic.name;
        let count = self
            .partitions
            .assignments()
            .topic(name)
            .map(|found| found.partition_count());
        let asked = stream::iter(0..count.unwrap_or(0)).map(|number| self.ends(name, number));
        let mut ends = asked.buffered(AT_ONCE).collect::<Vec<_>>().await.into_iter();
        // After this read, the map knows every node that has answered.
        if self
            .backups
            .kv
            .get(LOAD_KEY, Consistency::Linearizable)
            .await
            .is_err()
        {
            return (Step::Wait(BTreeSet::new()), None);
        }
        let map = self.partitions.assignments();
        let view = map.topic(name).map(|found| TopicView {
            id: found.id,
            mark: found.settings.get(RESTORING_SETTING).map(str::to_owned),
            partitions: found
                .partitions()
                .map(|partition| partition_view(&map, partition, ends.next().unwrap_or_default()))
                .collect(),
        });
        let waits_for_all = self.report.waits_for_all();
        let (active, absent): (Vec<_>, Vec<_>) =
            map.nodes().partition(|node| node.status == NodeStatus::Active);
        match step::next(topic, view.as_ref(), waits_for_all) {
            Step::Create if waits_for_all && active.len() < usize::from(topic.replicas) => {
                let nodes = absent.iter().map(|node| node.registration.start().node);
                (Step::Wait(nodes.collect()), view)
            }
            step => (step, view),
        }
    }

    async fn ends(&self, topic: &str, partition: u32) -> BTreeMap<NodeId, u64> {
        let positions = self
            .partitions
            .positions(topic, partition)
            .await
            .unwrap_or_default();
        positions
            .into_iter()
            .map(|(node, position)| (node, position.offset))
            .collect()
    }

    /// Loads the topic while no command does.
    async fn load_locked(&self, order: &mut LoadOrder, topic: &OrderedTopic) -> Result<Step, Explanation> {
        let progress = Progress::default();
        self.report.set_activity(Activity::Loading {
            topic: topic.name.clone(),
            topics_left: order.topics.len(),
            progress: progress.clone(),
        });
        let archive = self.open(order, topic).await.map_err(explained)?;
        let guard = self.backups.kv.lock(LOAD_LOCK).lock().await.map_err(explained)?;
        let result = tokio::select! {
            biased;
            () = guard.lost() => Err(Explanation::new(codes::NO_LEADER, "the node has lost contact with the cluster")),
            result = Box::pin(self.load(order, topic, archive, &progress)) => result,
        };
        // Otherwise the lock ends with its lease.
        drop(guard.unlock().await);
        result
    }

    /// Opens the ordered version of a topic, and checks all its files.
    async fn open(&self, order: &LoadOrder, topic: &OrderedTopic) -> Result<Archive, ArchiveError> {
        let order = order.clone();
        let topic = topic.clone();
        let dir = self.dir.clone();
        let provider = self.provider.clone();
        self.backups
            .blocking(move || open(&order, &topic, &dir, &provider))
            .await
    }

    async fn load(
        &self,
        order: &mut LoadOrder,
        topic: &OrderedTopic,
        archive: Archive,
        progress: &Progress,
    ) -> Result<Step, Explanation> {
        let name = &topic.name;
        let (step, view) = self.survey(topic).await;
        let (Step::Create | Step::Fill { .. }, [saved]) = (&step, archive.topics()) else {
            return Ok(step);
        };
        let restored_ms = order.restored_ms.to_string();
        self.backups
            .kv
            .put(LOAD_KEY, restored_ms)
            .await
            .map_err(explained)?;
        let target = Box::pin(self.close(order, saved, &step, view.as_ref())).await?;
        if topic.is_new {
            let own = order.topics.iter_mut().filter(|other| other.name == *name);
            own.for_each(|other| other.is_new = false);
            self.store(order).await.map_err(explained)?;
        }
        let restored = Box::pin(self.backups.restore(archive, &[target], progress)).await;
        let records: u64 = restored
            .map_err(explained)?
            .iter()
            .map(|topic| topic.records)
            .sum();
        self.configure(name, [(RESTORING_SETTING.to_owned(), None)].into())
            .await?;
        tracing::info!(topic = name, records, "records loaded");
        Ok(Step::Done)
    }

    /// Makes the topic take saved records, and nothing else.
    async fn close(
        &self,
        order: &LoadOrder,
        saved: &SavedTopic,
        step: &Step,
        view: Option<&TopicView>,
    ) -> Result<RestoreTarget, Explanation> {
        let name = &saved.info.name;
        let source = RestoreTarget::source(saved, order.until_ms);
        let count = u32::try_from(saved.partitions.len()).unwrap_or(u32::MAX);
        let mut target = RestoreTarget::new(name);
        target.has_groups = order.has_groups;
        let (Step::Fill { elections, continued }, Some(view)) = (step, view) else {
            let mut spec = TopicSpec::new(count).replication_factor(saved.info.replication_factor);
            spec.settings.clone_from(&saved.info.settings);
            for (key, value) in target.closing(&source, &order.settings) {
                match value {
                    Some(value) => spec.settings.insert(key, value),
                    None => spec.settings.remove(&key),
                };
            }
            self.partitions
                .create_topic(name, spec)
                .await
                .map_err(explained)?;
            return Ok(target);
        };
        let is_same_topic = order.is_same_history && view.id == saved.id;
        let epochs = view
            .partitions
            .iter()
            .filter(|_| is_same_topic)
            .map(|partition| partition.epoch);
        let with_later_epochs = RestoreTarget::with_later_epochs(epochs, saved);
        target.partitions_with_saved_epochs = continued.unwrap_or(with_later_epochs);
        self.configure(name, target.closing(&source, &order.settings))
            .await?;
        // New partitions get leaders at once, so the topic must be closed before.
        if view.partitions.len() < saved.partitions.len() {
            let growth = TopicChange {
                partitions: Some(count),
                ..TopicChange::default()
            };
            self.partitions
                .change_topic(name, growth)
                .await
                .map_err(explained)?;
        }
        for (partition, node) in elections {
            let election = self
                .partitions
                .elect_unclean(name, *partition, *node, "records-restore");
            election.await.map_err(explained)?;
        }
        Ok(target)
    }

    async fn configure(
        &self,
        topic: &str,
        settings: BTreeMap<String, Option<String>>,
    ) -> Result<(), Explanation> {
        let change = TopicChange {
            settings,
            ..TopicChange::default()
        };
        let changed = Box::pin(self.partitions.change_topic(topic, change)).await;
        changed.map(drop).map_err(explained)
    }
}

fn explained(error: impl Explain) -> Explanation {
    error.explain()
}

fn partition_view(
    map: &PartitionMap,
    partition: Partition<'_>,
    ends: BTreeMap<NodeId, u64>,
) -> PartitionView {
    let leader = partition.leader_start().map_or(Leader::Absent, |start| {
        let is_current = map
            .node(start.node)
            .is_some_and(|node| node.registration.start() == start);
        match is_current && ends.contains_key(&start.node) {
            true => Leader::Running,
            false => Leader::Silent,
        }
    });
    PartitionView {
        replicas: partition.replicas().collect(),
        ends,
        leader,
        epoch: partition.leader_epoch().0 + u64::from(leader == Leader::Absent),
    }
}

/// Blocks. The version is not found by the number of its backup, since a schedule may have carried it into a later one.
fn open(
    order: &LoadOrder,
    topic: &OrderedTopic,
    dir: &Path,
    provider: &Provider,
) -> Result<Archive, ArchiveError> {
    let records = order.records_dir(dir);
    let is_ordered = |saved: &SavedTopic| {
        let found = RestoreTarget::source(saved, order.until_ms);
        saved.info.name == topic.name
            && matches!(&topic.records, OrderedSource::Saved { source, .. } if *source == found)
    };
    let missing = || {
        ArchiveError::not_found(
            &records,
            format!("backup with the chosen version of {}", topic.name),
        )
    };
    let mut backups = list(&records)?;
    let listed = backups.rfind(|listed| listed.topics.iter().flatten().any(is_ordered));
    let authorities = (!order.accepts_any_signer).then(|| Authorities::read(dir, provider));
    let selection = Selection {
        topics: vec![topic.name.clone()],
        backup: Some(listed.ok_or_else(missing)?.number),
        until_ms: order.until_ms,
        authorities: authorities
            .transpose()
            .map_err(|error| ArchiveError::damaged(dir, error.explain().cause))?,
        accepts_any_signer: order.accepts_any_signer,
        skips_unfinished: false,
    };
    let mut archive = Archive::open(&records, &selection)?;
    if !archive.topics().iter().all(is_ordered) {
        return Err(missing());
    }
    let mut damage = archive.skip_damage(&Progress::default());
    match damage.pop() {
        Some(error) if !order.accepts_loss => Err(error),
        Some(_) | None => Ok(archive),
    }
}
