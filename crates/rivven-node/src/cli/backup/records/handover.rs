//! [`RestoredCluster`]: shares the work with a restored node, which loads the records of its backup by itself.

use std::collections::BTreeSet;

use rivven_admin::internal::ops;
use rivven_backup::{COMMAND_KEY, LOAD_KEY, LOAD_LOCK};
use rivven_cluster::{Consistency, LockGuard};
use rivven_log::RESTORING_SETTING;

use super::common::Session;
use crate::cli::{failure::Failure, output::remark};

/// Cluster that has come from a backup.
pub(super) struct RestoredCluster {
    /// Time of the restore, as the keys have it.
    restored_ms: String,
    /// Keeps the node from loading a topic meanwhile.
    _guard: Option<LockGuard>,
}

impl RestoredCluster {
    /// `None` if the cluster was never restored. Waits for the topic that the node is loading, unless `is_plan`.
    pub(super) async fn find(session: &mut Session, is_plan: bool) -> Result<Option<Self>, Failure> {
        let refoundings = session.admin.send(ops::Refoundings).await?.refoundings;
        let Some(restore) = refoundings
            .iter()
            .find(|refounding| refounding.cause != "recovered")
        else {
            return Ok(None);
        };
        let mut guard = None;
        if !is_plan {
            let lock = session.client.lock(LOAD_LOCK);
            guard = lock.try_lock().await.map_err(|error| Failure::of(&error))?;
            if guard.is_none() {
                remark("waiting for a node or a command that restores records");
                guard = Some(lock.lock().await.map_err(|error| Failure::of(&error))?);
            }
        }
        Ok(Some(Self {
            restored_ms: restore.at_ms.to_string(),
            _guard: guard,
        }))
    }

    /// Topics that serve clients, if the node has loaded records.
    pub(super) async fn loaded(&self, session: &mut Session) -> Result<BTreeSet<String>, Failure> {
        let entry = session.client.kv().get(LOAD_KEY, Consistency::Linearizable).await;
        let entry = entry.map_err(|error| Failure::of(&error))?;
        if entry.is_none_or(|entry| entry.value != self.restored_ms) {
            return Ok(BTreeSet::new());
        }
        let mut topics = session.topics().await?;
        topics.retain(|_, topic| !topic.settings.contains_key(RESTORING_SETTING));
        let partitions = session.admin.send(ops::Assignments::default()).await?.partitions;
        for partition in partitions.iter().filter(|partition| partition.leader.is_none()) {
            topics.remove(&partition.topic);
        }
        Ok(topics.into_keys().collect())
    }

    /// Tells the node that a command creates topics.
    pub(super) async fn announce(&self, session: &Session) -> Result<(), Failure> {
        let stored = session
            .client
            .kv()
            .put(COMMAND_KEY, self.restored_ms.clone())
            .await;
        stored.map(drop).map_err(|error| Failure::of(&error))
    }
}
