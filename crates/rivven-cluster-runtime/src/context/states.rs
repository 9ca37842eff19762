//! Status and backup of the states of `rivven-state`.

use std::{sync::Arc, time::Duration};

use rivven_cluster_state::published::Published;
use rivven_raft::{Backup, internal::WithAttachments as _};
use tokio::time::timeout;

use super::{Context, state_host::StateHost};
use crate::{StateCondition, StateStatus};

/// Name of the file in the data directory in which a backup with states is put together.
const BACKUP_FILE: &str = "backup.partial";

impl Context {
    /// Sets the replicas of this node, once.
    pub fn set_state_host(&self, host: &Arc<dyn StateHost>) {
        // Left by a process that ended during a backup. The next backup removes it too.
        let _ = rivven_disk::remove(&self.config.data_dir.join(BACKUP_FILE));
        let _ = self.states.host.set(Arc::downgrade(host));
    }

    fn state_host(&self) -> Option<Arc<dyn StateHost>> {
        self.states.host.get()?.upgrade()
    }

    /// Whether this node has caught up since its start, and so knows that its data directory is no old copy.
    pub fn has_caught_up(&self) -> bool {
        self.starts.is_recorded()
    }

    /// Status of every state that this node runs, or that the cluster has.
    pub fn state_statuses(&self, published: &Published) -> Vec<StateStatus> {
        let mut statuses = self.state_host().map(|host| host.statuses()).unwrap_or_default();
        for (name, record) in &published.states().records {
            if statuses.iter().all(|own| own.name != *name) {
                statuses.push(StateStatus {
                    name: name.clone(),
                    condition: StateCondition::Missing,
                    cause: Some(format!(
                        "the program of this node does not run it; deploy one that does, or if no node runs it any more, \
                         run `rivven-node state delete {name}`"
                    )),
                    is_ready: true,
                    cluster_version: record.version,
                    ..StateStatus::default()
                });
            }
        }
        statuses.sort_by(|one, other| one.name.cmp(&other.name));
        statuses
    }

    /// Adds the images of all states of the cluster to `backup`.
    ///
    /// # Errors
    /// This node lacks one of them, or its disk has no room for the backup.
    pub async fn add_states(
        &self,
        backup: Backup,
        published: &Published,
        is_stale: bool,
        within: Duration,
    ) -> Result<Backup, String> {
        let list = published.states();
        let names = list.records.iter().filter(|(_, record)| record.has_data);
        let names: Vec<&String> = names.map(|(name, _)| name).collect();
        if names.is_empty() {
            return Ok(backup);
        }
        let add = async {
            let permit = Arc::clone(&self.states.backup).acquire_owned().await;
            let permit = permit.map_err(|closed| closed.to_string())?;
            let mut images = Vec::new();
            for name in names {
                let image = match self.state_host() {
                    Some(host) => host.image(name, is_stale).await,
                    None => Err(format!("the program of this node does not run state {name}")),
                };
                images.push(image?);
            }
            // A backup is the rescue of a node whose directory was deleted.
            let file = match rivven_disk::is_dir(&self.config.data_dir) {
                true => self.config.data_dir.join(BACKUP_FILE),
                false => std::env::temp_dir().join(format!("rivven-{}-{BACKUP_FILE}", self.local.instance)),
            };
            let written = backup.with_attachments(self.local.cluster, images, file.clone(), permit);
            written
                .await
                .map_err(|error| format!("{}: {error}", file.display()))
        };
        let late = |_| Err(format!("they were not written within {within:?}"));
        timeout(within, add).await.unwrap_or_else(late)
    }
}
