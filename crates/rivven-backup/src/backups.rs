//! [`Backups`]: the connection through which records are saved and restored.

use std::{path::Path, time::Duration};

use rivven_cluster::{
    Client, Cluster, Kv, NodeId, calls::Requester, lifecycle::BackupVolume, transport::TaskGroup,
};
use rivven_group::Groups;
use rivven_log::LogClient;

use crate::error::ArchiveError;

/// Default of [`Backups::with_timeout`].
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest timeout, which keeps deadlines from overflowing.
const MAX_TIMEOUT: Duration = Duration::from_hours(24);

/// Handle for saving and restoring the records of a cluster. Create it with `Backups::from(&client)` or
/// `Backups::from(&cluster)`.
#[derive(Clone, Debug)]
pub struct Backups {
    pub(crate) logs: LogClient,
    pub(crate) groups: Groups,
    pub(crate) kv: Kv,
    pub(crate) tasks: TaskGroup,
    pub(crate) requester: Requester,
    pub(crate) timeout: Duration,
}

impl From<&Client> for Backups {
    fn from(client: &Client) -> Self {
        Self {
            logs: client.into(),
            groups: client.into(),
            kv: client.kv(),
            tasks: Requester::from(client).tasks(),
            requester: client.into(),
            timeout: DEFAULT_TIMEOUT,
        }
    }
}

/// Creates a handle that works through this node. Holding the handle does not keep the node running.
impl From<&Cluster> for Backups {
    fn from(cluster: &Cluster) -> Self {
        Self {
            logs: cluster.into(),
            groups: cluster.into(),
            kv: cluster.kv(),
            tasks: cluster.tasks(),
            requester: cluster.into(),
            timeout: DEFAULT_TIMEOUT,
        }
    }
}

impl Backups {
    /// Sets how long a request is retried while its partition has no leader. Default: 30 s.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.logs = self.logs.with_timeout(timeout);
        self.timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Fails if `dir` lies below an absent volume that the schedule of `node`, or a command, has saved to.
    pub(crate) async fn check_volume(&self, dir: &Path, node: Option<NodeId>) -> Result<(), ArchiveError> {
        let dir = dir.to_owned();
        let volume = self.blocking(move || Ok(BackupVolume::of(&dir, node))).await?;
        Ok(Box::pin(volume.check(&self.kv)).await?)
    }

    /// Runs `work` on a thread that may block.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        self.tasks
            .blocking(work)
            .await
            .map_err(|_| ArchiveError::Stopped)?
    }
}
