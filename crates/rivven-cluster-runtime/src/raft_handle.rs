//! [`RaftHandle`]: reads and changes of the replicated state through the Raft node of this process.

pub(crate) mod kv;

mod writes;

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{ReadError, WriteError};
use rivven_cluster_state::{
    join_tokens::TokenCommand,
    machine::{ClusterState, OpResponse},
    op::Op,
    states::StateChange,
};
use rivven_partition::{Applied, PartitionCommand, ReplicaCommand};
use rivven_raft::{Consistency, ProposeOptions, RIVVEN_FEATURE, RaftNode, Read, Role};
use rivven_transport::join::TokenRefusal;
use rivven_types::{InstanceId, NodeId};
use tokio::sync::SetOnce;

use self::writes::RunningWrites;
use crate::{context::Context, status::Stage};

/// Longest wait of this node for a change that it has made itself.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// Proposals and reads through the Raft node of this process, which starts once a founding is accepted.
#[derive(Debug)]
pub struct RaftHandle {
    /// This disk takes no part in Raft before it is set.
    node: SetOnce<RaftNode<ClusterState>>,
    /// Writes that await their result.
    writes: RunningWrites,
    /// Tells whether the node has stopped, and the cause of a refusal. Not to be given out: a part takes its own.
    context: Arc<Context>,
}

impl RaftHandle {
    /// Creates a handle that refuses requests until Raft has started.
    pub fn new(context: &Arc<Context>) -> Self {
        Self {
            node: SetOnce::new(),
            writes: RunningWrites::default(),
            context: Arc::clone(context),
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

    /// Whether this node knows that the feature level of [`ReplicaCommand`] is finalised.
    pub async fn records_replicas(&self) -> bool {
        self.has_level(ReplicaCommand::LEVEL).await
    }

    /// Whether the feature `rivven` is finalised at `level` or above, as far as this node knows.
    pub async fn has_level(&self, level: u32) -> bool {
        let Some(raft) = self.get() else { return false };
        let levels = raft.finalized_features().await;
        levels.get(RIVVEN_FEATURE) >= Some(&level)
    }

    /// Accepts no more proposals, and waits until the others have their results.
    pub async fn close_writes(&self) {
        self.writes.close().await;
    }

    /// Waits until this node has applied every acknowledged change, so that a caller finds its own change in
    /// [`Published`](rivven_cluster_state::published::Published). Gives up after 2 s: the change is made
    /// in any case.
    pub fn catch_up(&self) -> BoxFuture<'_, ()> {
        let follows = |raft: &RaftNode<ClusterState>| raft.watch().leadership().role != Role::Leader;
        async move {
            if self.get().is_some_and(follows) {
                let _ = self.read(Consistency::Linearizable, CATCH_UP_TIME, |_| ()).await;
            }
        }
        .boxed()
    }

    /// Proposes one operation and waits until the leader has applied it; for credentials and states, until this node has too.
    ///
    /// # Errors
    /// [`WriteError`], which says whether the change may have been made.
    pub async fn propose(&self, op: Op, options: ProposeOptions) -> Result<OpResponse, WriteError> {
        let raft = self.running().map_err(|cause| WriteError::NotReady { cause })?;
        let _running = self.writes.begin().ok_or_else(|| WriteError::NotReady {
            cause: self.context.waiting_for(),
        })?;
        let is_read_here = matches!(
            op,
            Op::Tokens(_) | Op::Certificates(_) | Op::ApiTokens(_) | Op::States(_)
        );
        let response = raft.propose_with(op.into(), options).await?;
        if is_read_here {
            self.catch_up().await;
        }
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

    /// Changes the state `name` in the list of states. Returns `false` if the change does not fit that state.
    ///
    /// # Errors
    /// [`WriteError`], which says whether the change may have been made.
    pub async fn change_state(&self, name: &str, change: StateChange) -> Result<bool, WriteError> {
        let op = Op::States((name.to_owned(), change));
        match self.propose(op, ProposeOptions::default()).await? {
            OpResponse::States(is_accepted) => Ok(is_accepted),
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
