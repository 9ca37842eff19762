//! Enforces the size quota of a state, which is the setting `state-size`. If no quota is set, the size is not measured.

use std::sync::Arc;

use rivven_types::{codes, internal::lock};
use tokio::time::Instant;

use super::data::Replica;
use crate::error::StateError;

const SETTING: &str = "state-size";

impl Replica {
    /// Returns an error if the state has reached its size quota. Called for client commands that may make the state
    /// grow.
    pub(super) fn check_quota(self: &Arc<Self>) -> Result<(), StateError> {
        let local = &self.local;
        let quota = local
            .node
            .published
            .read(|state| state.map().settings().quantity(SETTING));
        let Some(quota) = quota.filter(|quota| *quota < u64::MAX) else {
            return Ok(());
        };
        let index = local.progress.borrow().index;
        let mut size = lock(&self.size);
        if size.begin(index, Instant::now()) {
            local.node.tasks.spawn(Arc::clone(self).measure_size(index));
        }
        if size.bytes < quota {
            return Ok(());
        }
        let cause = format!(
            "it has {} bytes, and `{SETTING}` allows clients {quota}; send commands that delete, or run `rivven-node \
             settings set {SETTING} SIZE`",
            size.bytes
        );
        Err(StateError::new(codes::STATE_SIZE_QUOTA, &local.name, cause))
    }

    async fn measure_size(self: Arc<Self>, index: u64) {
        let bytes = match self.read(|open| open.machine.size()).await {
            Some(Ok(measure)) => self.local.blocking(measure).await.ok(),
            // Ignore a failure to serialize the state. The replicas' next comparison of hashes reports the same
            // failure.
            Some(Err(_)) | None => None,
        };
        lock(&self.size).end(index, bytes, Instant::now());
    }
}
