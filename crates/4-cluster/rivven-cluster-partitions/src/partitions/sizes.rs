//! Rebalance plans and progress, based on the sizes that the nodes report.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::WriteError;
use rivven_cluster_controller::usage::{self, wire::Detail};
use rivven_partition::{
    Liveness, NodeProgress, PartitionError, PartitionState, Plan, PlanOptions, PlanSizes, Usage,
    internal::awaited_nodes, plan, plan_move, progress,
};
use rivven_types::NodeId;
use tokio::time::{Instant, timeout};

use crate::{
    PartitionManager,
    duty::DutySource,
    size_cache::{Offer, Room},
};

/// Timeout for fetching a node's replica sizes when a rebalance is planned.
const PLAN_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for fetching a node's sizes when a new topic is placed, or when progress is reported. A health report also
/// waits at most this long for a rebalance plan.
const SHORT_TIMEOUT: Duration = Duration::from_millis(750);

/// Time for which fetched sizes are reused to place new topics.
const ROOM_LIFETIME: Duration = Duration::from_secs(1);

/// Time for which health reports reuse a rebalance plan, unless the placement of replicas changes.
const OFFER_LIFETIME: Duration = Duration::from_secs(10);

type Members = BTreeMap<NodeId, Liveness>;
type Planner = Box<dyn FnOnce(&PartitionState, &Members, &Usage) -> Result<Plan, PartitionError> + Send>;

impl PartitionManager {
    /// Plans to move the replica of one partition from the node `from` to the node `to`. This call changes nothing;
    /// pass the plan to [`Self::start_rebalance`] to carry it out. A later rebalance may move the replica again, unless
    /// its partition is pinned.
    ///
    /// # Errors
    /// [`WriteError`]: the replica does not exist, `to` cannot take it, or no quorum answered.
    pub async fn plan_move(
        &self,
        topic: &str,
        partition: u32,
        from: NodeId,
        to: NodeId,
    ) -> Result<Plan, WriteError> {
        let name = topic.to_owned();
        let planner: Planner = Box::new(move |state, members, usage| {
            let topic = state.map().topic(&name).ok_or(PartitionError::UnknownTopic)?;
            plan_move(state, members, usage, (topic.id, partition), from, to)
        });
        self.plan_by(planner).await
    }

    /// For each node, returns the size of its replicas and the bytes that still have to be copied to the node. Data is
    /// copied when a replica is moved or rebuilt, or when its missing or damaged data is replaced. Needs no quorum.
    ///
    /// A node is left out if it does not answer within 0.75 s, or if its data plane reports no sizes.
    pub async fn progress(&self) -> Vec<NodeProgress> {
        match self.source() {
            Ok(source) => source.progress().await,
            Err(_) => Vec::new(),
        }
    }

    /// For each node, the number of replica moves in the running rebalance that are waiting for that node. The counts
    /// come from the local copy of the partition map.
    ///
    /// A move waits for the nodes to which a replica must be copied. If the partition has no leader, the move waits for
    /// the nodes that hold its last in-sync replicas.
    #[doc(hidden)]
    pub async fn awaited_nodes(&self) -> BTreeMap<NodeId, u64> {
        let Ok(source) = self.source() else {
            return BTreeMap::new();
        };
        let map = source.published.read(|state| state.map().clone());
        source
            .context
            .scan(&source.published, move || awaited_nodes(&map))
            .await
    }

    pub(super) async fn plan_by(&self, planner: Planner) -> Result<Plan, WriteError> {
        let source = self.source()?;
        let state = self.newest(&source.raft).await?;
        source.plan(state, planner).await.map_err(WriteError::Partition)
    }
}

impl DutySource {
    /// Plans the rebalance that an operator could start now, and returns the plan's byte counts for the health report.
    /// Needs no quorum.
    ///
    /// If planning takes long, it continues in the background, and this call returns the byte counts of the previous
    /// plan.
    pub async fn offered_plan(self: &Arc<Self>) -> Option<PlanSizes> {
        let state = self.published.read(PartitionState::clone);
        if state.map().rebalance().is_some() {
            return None;
        }
        let generation = state.map().placement_generation();
        let mut offers = self.sizes.offer.subscribe();
        let is_current = |kept: &Offer| kept.generation == generation;
        let is_recent = offers
            .borrow()
            .as_ref()
            .is_some_and(|kept| is_current(kept) && kept.at.elapsed() < OFFER_LIFETIME);
        if !is_recent {
            if let Ok(guard) = Arc::clone(&self.sizes.offering).try_lock_owned() {
                let source = Arc::clone(self);
                self.tasks.spawn(async move {
                    let planned = source.plan(state, rebalance(PlanOptions::default())).await;
                    let sizes = planned.ok().and_then(|plan| plan.summary().sizes.clone());
                    source.sizes.offer.send_replace(Some(Offer {
                        at: Instant::now(),
                        generation,
                        sizes,
                    }));
                    drop(guard);
                });
            }
            let _ = timeout(SHORT_TIMEOUT, offers.changed()).await;
        }
        offers.borrow().clone().filter(is_current)?.sizes
    }

    /// See [`PartitionManager::progress`].
    pub fn progress(&self) -> BoxFuture<'_, Vec<NodeProgress>> {
        async move {
            let map = self.published.read(|state| state.map().clone());
            let answers =
                usage::ask(&self.context, &self.peers, &map, Detail::Unsettled, SHORT_TIMEOUT).await;
            self.context
                .scan(&self.published, move || progress(&map, &answers.usage))
                .await
        }
        .boxed()
    }

    /// Total size and capacity of each node, without the sizes of single replicas.
    pub(super) fn room(&self) -> BoxFuture<'_, Usage> {
        async move {
            let mut room = self.sizes.room.lock().await;
            if let Some(kept) = room.as_ref().filter(|kept| kept.at.elapsed() < ROOM_LIFETIME) {
                return kept.usage.clone();
            }
            let map = self.published.read(|state| state.map().clone());
            let usage = usage::ask(&self.context, &self.peers, &map, Detail::Nothing, SHORT_TIMEOUT)
                .await
                .usage;
            room.insert(Room {
                at: Instant::now(),
                usage,
            })
            .usage
            .clone()
        }
        .boxed()
    }

    fn plan(&self, state: PartitionState, planner: Planner) -> BoxFuture<'_, Result<Plan, PartitionError>> {
        async move {
            let planning = Arc::clone(&self.sizes.planning).lock_owned().await;
            let answers =
                usage::ask(&self.context, &self.peers, state.map(), Detail::All, PLAN_TIMEOUT).await;
            let mut members = self.peers.liveness(&state);
            // Treat nodes that have not answered as suspect, so that a node with unknown free space gets no replicas.
            members.extend(answers.silent.iter().map(|node| (*node, Liveness::Suspect)));
            let work = move || {
                let _planning = planning;
                planner(&state, &members, &answers.usage)
            };
            self.context.scan(&self.published, work).await
        }
        .boxed()
    }
}

pub(super) fn rebalance(options: PlanOptions) -> Planner {
    Box::new(move |state, members, usage| plan(state, members, &options, usage))
}
