//! Waits for states of a cluster, with a time limit.

use std::{collections::BTreeSet, future::Future, time::Duration};

use rivven_admin::internal::{AssignmentsBody, StatusBody, ops};
use rivven_cluster::NodeId;
use tokio::time::Instant;

use super::Harness;
use crate::client::AdminClient;

/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time limit of one request. It is shorter than any overall limit, so that a hanging node costs one check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Calls `condition` until it returns a value. After `limit`, its last error becomes part of the returned one.
pub async fn until<T, F, Fut>(what: &str, limit: Duration, mut condition: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    let deadline = Instant::now() + limit;
    loop {
        let refusal = match condition().await {
            Ok(value) => return Ok(value),
            Err(refusal) => refusal,
        };
        if Instant::now() >= deadline {
            anyhow::bail!("{what}: not after {limit:?}; last seen: {refusal}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Harness {
    /// Client of node `id` with a short time limit, for repeated requests.
    pub fn client(&self, id: NodeId) -> anyhow::Result<AdminClient> {
        Ok(self.node(id)?.client().with_timeout(REQUEST_TIMEOUT))
    }

    /// Waits until every node in `ids` reports that it is ready.
    pub async fn wait_ready(&self, ids: &[NodeId], limit: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        for &id in ids {
            let left = deadline.saturating_duration_since(Instant::now());
            let node = self.node(id)?;
            until(&format!("node {id} is ready"), left, || async move {
                let mut client = node.health().with_timeout(REQUEST_TIMEOUT);
                match client.text("/readyz").await {
                    Ok((status, _)) if status.is_success() => Ok(()),
                    Ok((_, text)) => Err(text),
                    Err(error) => Err(error.to_string()),
                }
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until all running nodes report the same running Raft leader, and returns it.
    pub async fn wait_leader(&self, limit: Duration) -> anyhow::Result<NodeId> {
        let ids = self.running();
        let ids = &ids;
        until("the nodes agree on a leader", limit, || async move {
            let mut named = BTreeSet::new();
            for &id in ids {
                named.insert(self.status(id).await.map_err(|e| e.to_string())?.controller);
            }
            match named.first() {
                Some(Some(leader)) if named.len() == 1 && ids.contains(leader) => Ok(*leader),
                _ => Err(format!("they name {named:?}")),
            }
        })
        .await
    }

    /// Waits until node `id` has applied the log up to `index`.
    pub async fn wait_applied(&self, id: NodeId, index: u64, limit: Duration) -> anyhow::Result<()> {
        until(&format!("node {id} has caught up"), limit, || async move {
            let status = self.status(id).await.map_err(|e| e.to_string())?;
            if status.applied_index >= index {
                return Ok(());
            }
            Err(format!("it has applied {} of {index}", status.applied_index))
        })
        .await
    }

    /// Waits until node `asked` reports at least `partitions` partitions, each with a leader that is not in `gone`.
    /// Returns the assignments.
    pub async fn wait_partition_leaders(
        &self,
        asked: NodeId,
        partitions: usize,
        gone: &[NodeId],
        limit: Duration,
    ) -> anyhow::Result<AssignmentsBody> {
        until("every partition has a live leader", limit, || async move {
            let mut client = self.client(asked).map_err(|e| e.to_string())?;
            let assignments = client
                .send(ops::Assignments::default())
                .await
                .map_err(|e| e.to_string())?;
            let led = assignments.partitions.iter();
            let led = led.filter(|p| p.leader.is_some_and(|leader| !gone.contains(&leader)));
            let led = led.count();
            if led == assignments.partitions.len() && led >= partitions {
                return Ok(assignments);
            }
            Err(format!("{led} of {} have one", assignments.partitions.len()))
        })
        .await
    }

    /// State of node `id`, requested once.
    pub async fn status(&self, id: NodeId) -> anyhow::Result<StatusBody> {
        Ok(self.client(id)?.send(ops::Status).await?)
    }
}
