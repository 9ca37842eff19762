//! Task beside a core with a durable log: completes a [refill](super::refill), and records whether the log can get one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use rivven_raft_store::{LogMonitor, StoreError};
use rivven_transport_rpc::{CallCtx, TaskGroup, Transport};
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::{
    core::{
        CoreHandle,
        refill::{AskLogEnd, LogEnd, floor_from},
    },
    status::StatusSource,
    types::TypeConfig,
};

/// Interval of the checks of the own log, and of the questions to other nodes.
const INTERVAL: Duration = Duration::from_millis(200);

/// Time limit for the answer of another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Parts of a node that the task uses.
pub(crate) struct LogUpkeep {
    pub(crate) node_id: NodeId,
    pub(crate) raft: CoreHandle,
    pub(crate) log: LogMonitor<TypeConfig>,
    pub(crate) transport: Transport,
    /// Nodes to ask, besides those that the log names.
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) source: Arc<StatusSource>,
    pub(crate) group: TaskGroup,
}

impl LogUpkeep {
    /// Runs until the core or its log ends. The supervisor reports why.
    pub(crate) async fn run(self) -> Option<()> {
        if self.raft.refill().is_active() {
            let own = self.raft.log_end().await.ok()?.map(|end| end.last());
            let is_refilled = async {
                while !self.raft.refill().is_covered_by(own.max(self.raft.last_synced())) {
                    sleep(INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = is_refilled => {}
                () = self.lower_floor() => {}
            }
            self.change(LogMonitor::mark_complete).await?;
            self.raft.end_refill();
            self.source.set_refilling(false);
            tracing::info!(
                node_id = self.node_id,
                "the log is refilled; the node takes part in elections again"
            );
        }
        self.record_replication().await
    }

    /// Asks the other nodes for a lower floor. Never returns.
    async fn lower_floor(&self) {
        let refill = self.raft.refill();
        let mut named = BTreeSet::new();
        loop {
            let server = self.raft.server_metrics().borrow_watched().clone();
            let leader = server.vote.leader_id.voted_for;
            named.extend(server.membership_config.voter_ids().chain(refill.refused()));
            named.extend(self.peers.iter().copied().chain([leader]));
            named.remove(&self.node_id);
            let ask = |node| async move {
                let answer = self
                    .transport
                    .call::<AskLogEnd>(node, &(), CallCtx::timeout(CALL_TIMEOUT));
                let answer = answer.await;
                // A leader's answer is enough, so it does not wait for nodes that are down.
                if let Ok(Some(end)) = &answer {
                    self.learn(&BTreeMap::from([(node, end.clone())]));
                }
                (node, answer)
            };
            let mut ends = BTreeMap::new();
            for (node, answer) in join_all(named.iter().copied().map(ask)).await {
                if let Ok(Some(end)) = answer {
                    ends.insert(node, end);
                }
            }
            self.learn(&ends);
            named = ends.values().flat_map(LogEnd::voters).collect();
            sleep(INTERVAL).await;
        }
    }

    fn learn(&self, ends: &BTreeMap<NodeId, LogEnd>) {
        let refill = self.raft.refill();
        if let Some(floor) = floor_from(self.node_id, refill.term, ends) {
            refill.lower_floor(floor);
        }
    }

    /// Keeps the log's record up to date of whether other nodes vote.
    async fn record_replication(&self) -> Option<()> {
        let mut servers = self.raft.server_metrics();
        let mut recorded = None;
        loop {
            let voters: Vec<_> = servers
                .borrow_and_update()
                .membership_config
                .voter_ids()
                .collect();
            let is_replicated = voters != [self.node_id];
            if !voters.is_empty() && recorded.replace(is_replicated) != Some(is_replicated) {
                self.change(move |log| log.set_replicated(is_replicated)).await?;
            }
            servers.changed().await.ok()?;
        }
    }

    async fn change(
        &self,
        change: impl FnOnce(&LogMonitor<TypeConfig>) -> Result<(), StoreError> + Send + 'static,
    ) -> Option<()> {
        let log = self.log.clone();
        self.group.blocking(move || change(&log)).await.ok()?.ok()
    }
}
