//! Fetches a snapshot from a peer before the core starts, if the node's own snapshots do not reach up to its log.
//!
//! Followers that lag are brought up to date by the leader, which needs a running core. Here the core cannot start
//! yet: without the state before the start of its log it would begin with an empty one.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use rivven_raft_client::StartError;
use rivven_raft_store::{SnapshotError, SnapshotGap, SnapshotReceiver, SnapshotStore, SnapshotTransfer};
use rivven_transport_rpc::{CallCtx, Method, TaskGroup, Transport, methods};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::types::{TypeConfig, codec::LogCodec};

/// Time for which a node looks for a peer with a snapshot. Enough for a cluster that is started as a whole to form.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay before all peers are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Time limit of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Size limit in bytes of a snapshot in one response.
pub(crate) const PART_BYTES: usize = 1 << 20;

/// Size limit in bytes of a message without snapshot data.
const MAX_SMALL_BYTES: usize = 1024;

methods! {
    /// Request for the newest snapshot, if it reaches the given index.
    pub(crate) FindSnapshot = 0x0120, "raft.snapshot-find", Bulk, MAX_SMALL_BYTES => MAX_SMALL_BYTES, u64 => Option<WireTransfer>;
    /// Request for the bytes of a snapshot from an offset on; `None` if the snapshot is no longer kept.
    pub(crate) ReadSnapshot = 0x0121, "raft.snapshot-read", Bulk, MAX_SMALL_BYTES => PART_BYTES + MAX_SMALL_BYTES, (WireTransfer, u64) => Option<Bytes>;
}

/// [`SnapshotTransfer`] as sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireTransfer {
    len: u64,
    checksum: u32,
}

impl From<SnapshotTransfer> for WireTransfer {
    fn from(SnapshotTransfer { len, checksum }: SnapshotTransfer) -> Self {
        Self { len, checksum }
    }
}

impl From<WireTransfer> for SnapshotTransfer {
    fn from(WireTransfer { len, checksum }: WireTransfer) -> Self {
        Self { len, checksum }
    }
}

/// Repair of a node that lacks a snapshot for its log.
pub(crate) struct SnapshotRepair<'a> {
    pub(crate) transport: &'a Transport,
    pub(crate) group: &'a TaskGroup,
    /// Nodes that may have a snapshot.
    pub(crate) peers: &'a BTreeSet<NodeId>,
    pub(crate) snapshots: &'a SnapshotStore<TypeConfig, LogCodec>,
}

impl SnapshotRepair<'_> {
    /// Fetches a snapshot from a peer that fills `gap`. Vote and log are kept.
    pub(crate) async fn run<L>(&self, log: &mut L, gap: &SnapshotGap<TypeConfig>) -> Result<(), StartError>
    where
        L: RaftLogStorage<TypeConfig>,
    {
        tracing::warn!(%gap, "looking for a peer with a snapshot");
        let needed = gap.purged.index;
        let give_up = Instant::now() + SEARCH_TIMEOUT;
        let others = || {
            self.peers
                .iter()
                .filter(|peer| **peer != self.transport.local().node)
        };
        while Instant::now() < give_up && others().next().is_some() {
            for peer in others() {
                match self.fetch(*peer, needed, log).await {
                    Ok(true) => {
                        tracing::info!(peer, needed, "a snapshot of a peer has replaced the damaged ones");
                        return Ok(());
                    }
                    Ok(false) => {}
                    Err(cause) => tracing::debug!(peer, cause, "a peer sent no snapshot"),
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(StartError::NoSnapshot { gap: gap.to_string() })
    }

    /// Fetches a snapshot from `peer`. Returns `false` if it has none that reaches `needed` yet, or no longer has
    /// the one it offered.
    async fn fetch<L>(&self, peer: NodeId, needed: u64, log: &mut L) -> Result<bool, String>
    where
        L: RaftLogStorage<TypeConfig>,
    {
        let found = self.call::<FindSnapshot>(peer, &needed).await?;
        let Some(transfer) = found else {
            return Ok(false);
        };
        let store = self.snapshots.clone();
        let mut receiver = self.blocking(move || store.receive(transfer.into())).await?;
        while receiver.offset() < transfer.len {
            let part = self
                .call::<ReadSnapshot>(peer, &(transfer, receiver.offset()))
                .await?;
            let Some(part) = part.filter(|part| !part.is_empty()) else {
                return Ok(false);
            };
            receiver = self.blocking(move || write(receiver, &part)).await?;
        }
        let snapshot = self.blocking(move || receiver.finish()).await?;
        let repaired = self.snapshots.repair(log, &snapshot).await;
        repaired.map(|()| true).map_err(|error| error.to_string())
    }

    async fn call<M: Method>(&self, peer: NodeId, request: &M::Request) -> Result<M::Response, String> {
        let ctx = CallCtx::timeout(CALL_TIMEOUT);
        let answer = self.transport.call::<M>(peer, request, ctx).await;
        answer.map_err(|error| error.to_string())
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, String> {
        match self.group.blocking(work).await {
            Ok(done) => done.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }
}

fn write(
    mut receiver: SnapshotReceiver<TypeConfig, LogCodec>,
    part: &[u8],
) -> Result<SnapshotReceiver<TypeConfig, LogCodec>, SnapshotError> {
    receiver.write(part)?;
    Ok(receiver)
}
