//! Takes a drained node through the phases of a shutdown, as far as they can be undone.
//!
//! Unlike a shutdown, a drain cuts nothing. It reports what it waits for, and the operator decides.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_controller::shard_servers;
use rivven_cluster_runtime::status::Stage;
use rivven_partition::{NodeStatus, PartitionMap};
use rivven_raft::Consistency;
use rivven_transport::{CallCtx, Lifecycle, Router, methods};
use rivven_types::{NodeId, internal::lock};
use tokio::time::sleep;

use super::Drainer;

/// Time limit for the answer of a drained node.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before services that have returned warnings hand over again.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(1);

/// Limits of the answer: the number of names, and the characters of each.
const MAX_NAMES: usize = 32;
const MAX_NAME_CHARS: usize = 250;

methods! {
    /// Returns the names of the work that the receiver has to finish before it can stop.
    AskWork = 0x020d, "cluster.work", Control, 0 => 64 << 10, () => Vec<String>;
}

/// Progress of this node's drain.
#[derive(Clone, Debug, Default)]
enum Progress {
    #[default]
    NotDrained,
    /// Waits for its partitions and shards to move.
    Moving,
    /// Waits for the work before `mark`.
    Finishing { mark: u64 },
    /// Has the warnings of the last hand-over of its services. Without any, the drain is complete.
    HandingOver { warnings: Vec<String> },
}

impl Progress {
    fn unfinished(&self, lifecycle: &Lifecycle) -> Vec<String> {
        let mut names = match self {
            Self::NotDrained => return vec!["the node has not learned of the drain yet".into()],
            Self::Moving => lifecycle.unfinished(lifecycle.mark()),
            Self::Finishing { mark } => lifecycle.unfinished(*mark),
            Self::HandingOver { warnings } => return warnings.clone(),
        };
        if names.is_empty() {
            names.push("the hand-over of its services".into());
        }
        names
    }
}

impl Drainer<'_> {
    /// Winds this node down whenever it is drained, and resumes it afterwards. Ends when the node shuts down.
    pub(super) async fn follow_phases(self, router: &Router) {
        let progress = Arc::new(Mutex::new(Progress::NotDrained));
        let lifecycle = &self.context.lifecycle;
        let shared = Arc::new((Arc::clone(&progress), lifecycle.clone()));
        router.serve(AskWork, &shared, async |shared, ()| {
            let (progress, lifecycle) = &*shared;
            let names = lock(progress).unfinished(lifecycle).into_iter().take(MAX_NAMES);
            Ok(names
                .map(|name| name.chars().take(MAX_NAME_CHARS).collect())
                .collect())
        });
        let follow = async {
            loop {
                self.until_status(|status| status == NodeStatus::Draining).await;
                let resumed = || self.until_status(|status| status == NodeStatus::Active);
                tokio::select! {
                    biased;
                    () = resumed() => {}
                    () = self.wind_down(&progress) => resumed().await,
                }
                *lock(&progress) = Progress::NotDrained;
                lifecycle.resume();
            }
        };
        let mut stage = self.context.subscribe_stage();
        tokio::select! {
            biased;
            _ = stage.wait_for(|stage| *stage > Stage::Up) => {}
            () = follow => {}
        }
    }

    async fn wind_down(&self, progress: &Mutex<Progress>) {
        let lifecycle = &self.context.lifecycle;
        lifecycle.refuse_work();
        *lock(progress) = Progress::Moving;
        // Until then, clients have no other node to call.
        self.until(|map| !map.owns_any(self.context.local.node)).await;
        lifecycle.refuse_clients();
        let mark = lifecycle.mark();
        *lock(progress) = Progress::Finishing { mark };
        lifecycle.finished(mark).await;
        loop {
            let warnings = self.context.services.hand_over_resumable().await;
            let is_complete = warnings.is_empty();
            *lock(progress) = Progress::HandingOver { warnings };
            if is_complete {
                return;
            }
            sleep(HAND_OVER_INTERVAL).await;
        }
    }

    /// Waits until `holds` is true of the status of this process.
    async fn until_status(&self, holds: impl Fn(NodeStatus) -> bool) {
        let me = self.context.start();
        self.until(|map| {
            let own = map.node(me.node);
            own.is_some_and(|own| own.registration.start() == me && holds(own.status))
        })
        .await;
    }

    async fn until(&self, holds: impl Fn(&PartitionMap) -> bool) {
        let mut changes = self.published.subscribe();
        // The sender is part of `published`, so waiting cannot fail.
        let _ = changes
            .wait_for(|_| self.published.read(|state| holds(state.map())))
            .await;
    }

    /// Names of the work that the drained `node` has to finish. Empty if the node does not answer: a stop then
    /// interrupts nothing that a wait would save.
    pub(super) async fn work_on(&self, node: NodeId, map: &PartitionMap) -> Vec<String> {
        let owned = map.shard_sets().filter_map(|set| {
            let count = set
                .partitions()
                .filter(|shard| shard.leader() == Some(node))
                .count();
            let name = &set.get().name;
            (count > 0).then(|| format!("{count} shards of {name}, which move if another node serves them"))
        });
        let owned = Vec::from_iter(owned.take(MAX_NAMES));
        if !owned.is_empty() || !self.peers.may_be_alive(node) {
            return owned;
        }
        // The node may have lent its shards for a trial, and get them back.
        let read = self.raft.read(Consistency::Stale, ASK_TIMEOUT, |state| {
            shard_servers::proven_only_on(&state.kv, state.partitions.map(), node)
        });
        let lent = read.await.map(|read| read.value).unwrap_or_default();
        if let Some(name) = lent.first() {
            return vec![format!("the shards of {name}, which no other node has gained")];
        }
        let asked = self
            .context
            .transport
            .call::<AskWork>(node, &(), CallCtx::timeout(ASK_TIMEOUT));
        asked.await.unwrap_or_default()
    }
}
