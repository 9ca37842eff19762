//! [`LocalRaft`]: reads and changes of the replicated state through the Raft node of this process.

pub(crate) mod kv;
mod placement;
mod scan;
mod writes;

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{ReadError, WriteError};
use rivven_cluster_state::{
    join_tokens::TokenCommand,
    machine::{ClusterState, OpResponse},
    op::Op,
    published::Published,
};
use rivven_partition::{Applied, PartitionCommand, ReplicaCommand};
use rivven_raft::{Consistency, ProposeOptions, RaftNode, Read};
use rivven_transport::join::TokenRefusal;
use rivven_types::{InstanceId, NodeId};
use tokio::sync::{SetOnce, watch};

use self::writes::RunningWrites;
use crate::{context::Context, status::Stage};

pub use self::kv::DEFAULT_TIMEOUT;

/// Raft node of this process, which starts once a founding is accepted.
#[derive(Debug)]
pub struct LocalRaft {
    /// This disk takes no part in Raft before it is set.
    node: SetOnce<RaftNode<ClusterState>>,
    /// Partition state that this node has applied.
    pub published: Arc<Published>,
    /// Parts of the node that exist before Raft starts.
    pub context: Context,
    /// Writes that await their result.
    pub writes: RunningWrites,
}

impl LocalRaft {
    /// Creates a node whose Raft is not started yet.
    pub fn new(context: Context) -> Self {
        Self {
            node: SetOnce::new(),
            published: Arc::new(Published::new()),
            context,
            writes: RunningWrites::default(),
        }
    }

    /// Lets requests pass to `node`.
    pub(crate) fn set(&self, node: RaftNode<ClusterState>) {
        // Called once: by the start of the node, or without an accepted founding by the bootstrap task.
        let _ = self.node.set(node);
    }

    /// Waits until Raft has started.
    pub async fn started(&self) -> RaftNode<ClusterState> {
        self.node.wait().await.clone()
    }

    /// Watches the stage of the node.
    pub fn stage(&self) -> watch::Receiver<Stage> {
        self.context.stage.clone()
    }

    /// Raft node if it has started, whether it has been shut down since or not.
    pub fn get(&self) -> Option<&RaftNode<ClusterState>> {
        self.node.get()
    }

    /// Raft node if it runs, else the condition that it waits for.
    ///
    /// # Errors
    /// Raft has not started, or has stopped; the text says what the node waits for.
    pub fn running(&self) -> Result<&RaftNode<ClusterState>, String> {
        let node = self.get().filter(|_| self.context.stage() < Stage::Stopped);
        node.ok_or_else(|| self.context.waiting_for())
    }

    /// Same as [`Self::running`], for a node whose cluster is founded.
    ///
    /// # Errors
    /// The node is no member yet, or has stopped; the text says what it waits for.
    pub fn founded(&self) -> Result<&RaftNode<ClusterState>, String> {
        let node = self.running()?;
        match node.status().initialized {
            true => Ok(node),
            false => Err(self.context.waiting_for()),
        }
    }

    /// Whether Raft has a membership, or had one before its log was damaged, so that the founding is complete.
    pub fn is_initialized(&self) -> bool {
        let status = self.get().map(RaftNode::status);
        status.is_some_and(|status| status.initialized || status.refilling.is_some())
    }

    /// Whether an issuer renews the certificate of `node`: it is a member, or there is no membership yet.
    pub fn is_renewed(&self, node: NodeId) -> bool {
        let status = self
            .get()
            .map(RaftNode::status)
            .filter(|status| status.initialized);
        status.is_none_or(|status| status.voters.contains(&node) || status.learners.contains(&node))
    }

    /// Whether the node, or this data directory of it, was removed from the membership.
    pub fn is_shut_out(&self, node: NodeId, instance: InstanceId) -> bool {
        self.get().is_some_and(|raft| raft.is_shut_out(node, instance))
    }

    /// Proposes one operation and waits until it is applied.
    ///
    /// # Errors
    /// [`WriteError`], which says whether the change may have been made.
    pub async fn propose(&self, op: Op, options: ProposeOptions) -> Result<OpResponse, WriteError> {
        let raft = self.running().map_err(|cause| WriteError::NotReady { cause })?;
        let _running = self.writes.begin().ok_or_else(|| WriteError::NotReady {
            cause: self.context.waiting_for(),
        })?;
        let response = raft.propose_with(op.into(), options).await?;
        response.only().map_err(|other| WriteError::unexpected(&other))
    }

    /// Proposes one partition command and waits until it is applied.
    pub fn propose_partitions(
        &self,
        command: PartitionCommand,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Applied, WriteError>> {
        self.change_map(Op::Partitions(command), timeout)
    }

    /// Proposes one report about replicas of this node and waits until it is applied.
    ///
    /// # Errors
    /// [`WriteError`], which says whether the change may have been made.
    pub async fn propose_replicas(
        &self,
        command: ReplicaCommand,
        timeout: Duration,
    ) -> Result<Applied, WriteError> {
        self.change_map(Op::Replicas(command), timeout).await
    }

    fn change_map(&self, op: Op, timeout: Duration) -> BoxFuture<'_, Result<Applied, WriteError>> {
        async move {
            match self.propose(op, ProposeOptions::within(timeout)).await? {
                OpResponse::Partitions(response) => response.map_err(WriteError::Partition),
                other => Err(WriteError::unexpected(&other)),
            }
        }
        .boxed()
    }

    /// Proposes one change of the join tokens and waits until it is applied.
    ///
    /// # Errors
    /// [`WriteError`], which says whether the change may have been made.
    pub async fn propose_tokens(
        &self,
        command: TokenCommand,
        timeout: Duration,
    ) -> Result<Result<(), TokenRefusal>, WriteError> {
        match self
            .propose(Op::Tokens(command), ProposeOptions::within(timeout))
            .await?
        {
            OpResponse::Tokens(response) => Ok(response),
            other => Err(WriteError::unexpected(&other)),
        }
    }

    /// Reads the replicated state.
    ///
    /// # Errors
    /// The node does not run, or cannot read with the required consistency in time.
    pub async fn read<T>(
        &self,
        consistency: Consistency,
        timeout: Duration,
        read: impl FnOnce(&ClusterState) -> T,
    ) -> Result<Read<T>, ReadError> {
        let raft = self.running().map_err(|cause| ReadError::NotReady { cause })?;
        Ok(raft.read_within(consistency, timeout, read).await?)
    }
}
