//! Creates the sets of shards of this node, and keeps the keys that declare this process as one of their servers.
//!
//! One task serves all sets. It wakes only for a change of the map, of those keys or of a set's [`Fitness`](crate::fitness).

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use rivven_cluster_client::{Kv, WriteError};
use rivven_cluster_controller::shard_servers as servers;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::{raft_handle::RaftHandle, status::Stage};
use rivven_partition::{
    Node, NodeStatus, PartitionError, PartitionMap, ShardServer, Start, TopicRef, TopicSpec,
};
use rivven_raft::Consistency;
use rivven_types::{BootEpoch, Explain as _, Explanation, internal::lock};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    fitness::{Facts, Peer},
    status::{SetStatus, ShardService, Unserved},
};

/// Pause after a read or a write that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Least time between two rounds, in which changes gather.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);

/// Number of writes that are in flight at a time.
const MAX_WRITES: usize = 32;

/// Feature level from which no controller ignores trials.
const TRIALS_LEVEL: u32 = 10;

/// Next write for a set.
enum Step {
    Create,
    Declare(ShardServer),
    /// Deletes the key of this process.
    Withdraw,
}

/// Work that follows from one state of the cluster.
#[derive(Default)]
struct Round {
    revision: u64,
    /// See [`Facts::grants_trials`].
    grants_trials: bool,
    steps: Vec<(Arc<SetStatus>, Step)>,
    /// Keys of processes that have ended, with their revisions.
    outdated: Vec<(String, u64)>,
    /// Time of the next round if nothing changes.
    due: Option<Instant>,
}

impl Round {
    fn is_due_by(&mut self, time: Option<Instant>) {
        self.due = self.due.into_iter().chain(time).min();
    }
}

/// Offers this node in all its sets.
pub(super) struct Offers {
    pub(super) node: Arc<DutySource>,
    pub(super) kv: Kv,
    pub(super) service: Arc<ShardService>,
    pub(super) is_dataless: bool,
}

impl Offers {
    /// Runs until the node shuts down.
    pub(super) async fn run(self) {
        let node = &self.node;
        node.registered().await;
        let mut map = node.published.subscribe();
        let mut stage = node.context.subscribe_stage();
        while node.context.stage() == Stage::Up {
            map.mark_unchanged();
            let grants_trials = node.raft.has_level(TRIALS_LEVEL).await;
            let read = node.raft.read(Consistency::Stale, RETRY_INTERVAL, |state| {
                self.plan(state, grants_trials)
            });
            let Ok(mut round) = read.await.map(|read| read.value) else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            self.write(&mut round).await;
            sleep(ROUND_INTERVAL).await;
            let due = async {
                match round.due {
                    Some(due) => sleep_until(due).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = stage.changed() => {}
                _ = map.changed() => {}
                () = self.service.changed.notified() => {}
                () = servers::changed(&node.raft, Some(round.revision)) => {}
                () = due => {}
            }
        }
    }

    fn plan(&self, state: &ClusterState, grants_trials: bool) -> Round {
        let mut round = Round {
            revision: state.kv.revision(),
            grants_trials,
            outdated: servers::outdated(&state.kv, state.partitions.map(), MAX_WRITES),
            ..Round::default()
        };
        for set in self.service.sets() {
            let step = self.decide(state, &set, &mut round);
            round.steps.extend(step.map(|step| (set, step)));
        }
        round
    }

    fn decide(&self, state: &ClusterState, set: &SetStatus, round: &mut Round) -> Option<Step> {
        let me = self.node.context.start();
        let map = state.partitions.map();
        let Some(found) = map.topic(set.name.as_ref()) else {
            return Some(Step::Create);
        };
        let mut declared = servers::of_set(&state.kv, set.name.as_ref());
        let own = declared.extract_if(.., |server| server.start == me).next();
        if let Some(refusal) = refusal(found, set.count) {
            set.note_offer(false, Some(refusal));
            // The set was deleted, and another program has created it anew.
            return own.map(|_| Step::Withdraw);
        }
        let node = map.node(me.node).filter(|_| servers::is_current(map, me))?;
        let peers = peers(map, node, declared);
        let owner = |number: u32| {
            let shard = found.partition(number)?;
            shard.target().next().or_else(|| shard.leader())
        };
        let facts = Facts {
            now: Instant::now(),
            me: me.node,
            count: set.count,
            is_drained: node.status == NodeStatus::Draining,
            is_spare: is_spare(map, me, set.count),
            grants_trials: round.grants_trials,
            asked: own.as_ref().and_then(|own| own.trial),
            peers: &peers,
            owner: &owner,
        };
        let mut fitness = lock(&set.fitness);
        round.is_due_by(fitness.review(&facts));
        let declaration = fitness.declaration(me, self.is_dataless);
        drop(fitness);
        if own.as_ref() != Some(&declaration) {
            return Some(Step::Declare(declaration));
        }
        set.note_offer(true, None);
        None
    }

    /// Makes the writes of `round`. Each that succeeds causes another round.
    async fn write(&self, round: &mut Round) {
        let steps = std::mem::take(&mut round.steps);
        let writes = Vec::from_iter(steps.into_iter().map(|(set, step)| self.take_step(set, step)));
        let written: Vec<bool> = stream::iter(writes).buffer_unordered(MAX_WRITES).collect().await;
        let mut deletions = Vec::new();
        for (key, revision) in &round.outdated {
            deletions.push(self.kv.swap(key, Some(*revision), None));
        }
        let deleted = join_all(deletions).await;
        let has_failed = written.contains(&false) || deleted.iter().any(Result::is_err);
        round.is_due_by(has_failed.then(|| Instant::now() + RETRY_INTERVAL));
    }

    /// Returns whether the write has succeeded.
    async fn take_step(&self, set: Arc<SetStatus>, step: Step) -> bool {
        let name = set.name.as_ref();
        let key = servers::key(name, self.node.context.local.node);
        let written = match step {
            Step::Create => {
                let spec = TopicSpec::new(set.count)
                    .replication_factor(1)
                    .setting("shards", "true");
                let partitions = self.node.manager(RaftHandle::DEFAULT_TIMEOUT);
                match partitions.create_topic(name, spec).await {
                    // Another node was faster. The next round looks at what it has created.
                    Err(WriteError::Partition(PartitionError::TopicExists { .. })) => Ok(()),
                    created => created.map(drop),
                }
            }
            Step::Declare(server) => {
                // Numbers and flags always have a JSON form.
                let value = serde_json::to_vec(&server).unwrap_or_default();
                self.kv.put(key, value).await.map(drop)
            }
            Step::Withdraw => self.kv.delete(key).await.map(drop),
        };
        let Err(error) = written else {
            return true;
        };
        let Explanation { cause, remedy, .. } = error.explain();
        lock(&set.offer).refusal = Some(Unserved { cause, remedy });
        false
    }
}

/// Reason why a program that asks for `count` shards cannot serve `found`.
fn refusal(found: TopicRef<'_>, count: u32) -> Option<Unserved> {
    if !found.is_shard_set() {
        return Some(Unserved {
            cause: "a topic has this name".into(),
            remedy: Some("give the set another one".into()),
        });
    }
    let stored = found.partition_count();
    (stored != count).then(|| Unserved {
        cause: format!("the set has {stored} shards, and this program asks for {count}"),
        remedy: Some("use that count, or a set with another name".into()),
    })
}

/// Those of the `declared` servers whose processes run, as the node `me` sees them.
fn peers(map: &PartitionMap, me: &Node, declared: Vec<ShardServer>) -> Vec<Peer> {
    let peers = declared.into_iter().filter_map(|server| {
        let node = map.node(server.start.node)?;
        let is_live = servers::is_current(map, server.start) && node.status != NodeStatus::Down;
        is_live.then(|| Peer {
            server,
            is_drained: node.status == NodeStatus::Draining,
            is_older: node.status == NodeStatus::Active && node.since_ms < me.since_ms,
        })
    });
    peers.collect()
}

/// See [`Facts::is_spare`].
fn is_spare(map: &PartitionMap, me: Start, count: u32) -> bool {
    let members = map.nodes().filter(|node| node.status != NodeStatus::Removed);
    me.boot_epoch == BootEpoch(1) && members.count() > count as usize
}
