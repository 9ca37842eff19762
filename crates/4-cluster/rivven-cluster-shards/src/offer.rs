//! Creates a set of shards, and declares this process as one of its servers.

use std::{sync::Arc, time::Duration};

use rivven_cluster_client::{Kv, WriteError};
use rivven_cluster_controller::shard_servers as servers;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::{raft_handle::RaftHandle, status::Stage};
use rivven_partition::{PartitionError, Start, TopicSpec};
use rivven_raft::Consistency;
use rivven_types::{Explain as _, Explanation, internal::lock};
use tokio::time::sleep;

use crate::status::{SetStatus, Unserved};

/// Interval at which the set and the key are checked, since an operator can delete either. The check sends nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Pause after a step that has changed something, or has failed.
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// Next thing to do for a set.
enum Step {
    Nothing,
    Create,
    /// The set cannot be served, for this reason.
    Refuse(Unserved),
    Declare,
    /// Deletes the key of a process that has ended.
    Forget {
        key: String,
        revision: u64,
    },
}

/// Keeps the set and the key of this process, until the node shuts down.
pub(super) async fn run(node: Arc<DutySource>, kv: Kv, set: Arc<SetStatus>) {
    node.registered().await;
    while node.context.stage() == Stage::Up {
        match step(&node, &kv, &set).await {
            Ok(true) => sleep(STEP_INTERVAL).await,
            Ok(false) => {
                lock(&set.refusal).take();
                node.context.pause(CHECK_INTERVAL).await;
            }
            Err(refusal) => {
                *lock(&set.refusal) = Some(refusal);
                node.context.pause(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Takes one step. Returns whether another one may be due.
async fn step(node: &Arc<DutySource>, kv: &Kv, set: &SetStatus) -> Result<bool, Unserved> {
    let me = node.context.start();
    let name = set.name.as_ref();
    let read = node
        .raft
        .read(Consistency::Stale, CHECK_INTERVAL, |state| decide(state, set, me));
    let Ok(read) = read.await else {
        return Ok(false);
    };
    let written = match read.value {
        Step::Nothing => return Ok(false),
        Step::Refuse(reason) => return Err(reason),
        Step::Create => {
            let spec = TopicSpec::new(set.count)
                .replication_factor(1)
                .setting("shards", "true");
            let partitions = node.manager(RaftHandle::DEFAULT_TIMEOUT);
            match partitions.create_topic(name, spec).await {
                // Another node was faster. The next step looks at what it has created.
                Err(WriteError::Partition(PartitionError::TopicExists { .. })) => Ok(()),
                created => created.map(drop),
            }
        }
        Step::Declare => {
            let value = serde_json::to_vec(&me).map_err(|error| Unserved {
                cause: error.to_string(),
                remedy: None,
            })?;
            kv.put(servers::key(name, me.node), value).await.map(drop)
        }
        Step::Forget { key, revision } => kv.swap(&key, Some(revision), None).await.map(drop),
    };
    written.map(|()| true).map_err(|error| {
        let Explanation { cause, remedy, .. } = error.explain();
        Unserved { cause, remedy }
    })
}

fn decide(state: &ClusterState, set: &SetStatus, me: Start) -> Step {
    let map = state.partitions.map();
    let Some(found) = map.topic(set.name.as_ref()) else {
        return Step::Create;
    };
    if !found.is_shard_set() {
        return Step::Refuse(Unserved {
            cause: "a topic has this name".into(),
            remedy: Some("give the set another one".into()),
        });
    }
    let key = servers::key(set.name.as_ref(), me.node);
    let own = state
        .kv
        .get(&key)
        .filter(|entry| servers::start_in(entry) == Some(me));
    if found.partition_count() != set.count {
        // The set was deleted, and another program has created it anew.
        if let Some(entry) = own {
            let revision = entry.mod_revision;
            return Step::Forget { key, revision };
        }
        let count = found.partition_count();
        return Step::Refuse(Unserved {
            cause: format!(
                "the set has {count} shards, and this program asks for {}",
                set.count
            ),
            remedy: Some("use that count, or a set with another name".into()),
        });
    }
    if own.is_none() && servers::is_current(map, me) {
        return Step::Declare;
    }
    servers::outdated(&state.kv, map).map_or(Step::Nothing, |(key, revision)| Step::Forget { key, revision })
}
