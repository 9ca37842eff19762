//! [`RaftHandle`]: reads and changes of the replicated state through the Raft node of this process.

pub(crate) mod kv;

mod writes;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{ReadError, WriteError};
use rivven_cluster_metadata::{
    join_tokens::TokenCommand,
    machine::{ClusterState, OpResponse},
    op::Op,
    states::StateChange,
};
use rivven_partition::{Applied, PartitionCommand, ReplicaCommand};
use rivven_raft::{Consistency, RaftNode, Read, Role, features::RIVVEN_FEATURE, sessions::ProposeOptions};
use rivven_transport::{identity::Rights, join::TokenRefusal};
use rivven_types::{InstanceId, NodeId};
use tokio::sync::SetOnce;

use self::writes::RunningWrites;
use crate::{context::Context, status::Stage};

/// Maximum time for which this node waits to apply a committed change that it has proposed itself.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// Handle for proposals and reads through the Raft node of this process. The Raft node starts only after this node has
/// accepted a *founding*: the agreement of the first nodes to create the cluster.
#[derive(Debug)]
pub struct RaftHandle {
    /// The Raft node. Until this field is set, this node takes no part in Raft.
    node: Arc<SetOnce<RaftNode<ClusterState>>>,
    /// Caller that this handle acts for; `None` if it acts for the node itself.
    acting: Option<Acting>,
    /// Writes that await their result.
    writes: Arc<RunningWrites>,
    /// Used to find out whether the node has stopped, and to explain why a request is refused. Do not add an accessor:
    /// a component that needs the context should hold its own reference.
    context: Arc<Context>,
}

/// Rights of a caller, and the Raft node with these rights once it is needed.
#[derive(Debug)]
struct Acting {
    rights: Rights,
    node: OnceLock<RaftNode<ClusterState>>,
}

impl RaftHandle {
    /// Creates a handle that refuses requests until Raft has started.
    pub fn new(context: &Arc<Context>) -> Self {
        Self {
            node: Arc::new(SetOnce::new()),
            acting: None,
            writes: Arc::default(),
            context: Arc::clone(context),
        }
    }

    /// Handle to the same node, whose requests are named, counted and limited as those of the holder of `rights`.
    #[must_use]
    pub fn on_behalf_of(&self, rights: Rights) -> Arc<Self> {
        let node = OnceLock::new();
        Arc::new(Self {
            node: Arc::clone(&self.node),
            acting: Some(Acting { rights, node }),
            writes: Arc::clone(&self.writes),
            context: Arc::clone(&self.context),
        })
    }

    fn with_rights<'a>(&'a self, node: &'a RaftNode<ClusterState>) -> &'a RaftNode<ClusterState> {
        match &self.acting {
            Some(acting) => acting
                .node
                .get_or_init(|| node.on_behalf_of(acting.rights.clone())),
            None => node,
        }
    }

    /// Stores the started Raft node. From now on, this handle passes requests to `node`.
    pub(crate) fn set(&self, node: RaftNode<ClusterState>) {
        // Setting the value cannot fail, because Raft is started only once. A node that already belongs to a cluster
        // starts Raft during its own startup. On any other node, the bootstrap task starts Raft later.
        let _ = self.node.set(node);
    }

    /// Waits until Raft has started.
    pub async fn started(&self) -> RaftNode<ClusterState> {
        self.with_rights(self.node.wait().await).clone()
    }

    /// Raft node if it has started, whether it has been shut down since or not.
    pub fn get(&self) -> Option<&RaftNode<ClusterState>> {
        self.node.get().map(|node| self.with_rights(node))
    }

    /// Returns the Raft node if it is running.
    ///
    /// # Errors
    /// Raft has not started, or has stopped. The error message says what the node is waiting for.
    pub fn running(&self) -> Result<&RaftNode<ClusterState>, String> {
        let node = self.get().filter(|_| self.context.stage() < Stage::Stopped);
        node.ok_or_else(|| self.context.waiting_for())
    }

    /// Like [`Self::running`], but also requires that this node has become a member of a cluster.
    ///
    /// # Errors
    /// The node is not a member yet, or has stopped. The error message says what the node is waiting for.
    pub fn founded(&self) -> Result<&RaftNode<ClusterState>, String> {
        let node = self.running()?;
        match node.status().initialized {
            true => Ok(node),
            false => Err(self.context.waiting_for()),
        }
    }

    /// Whether this node has finished founding or joining the cluster. That is the case if its Raft log or snapshot
    /// contains a membership, or if the log contained a membership before the log was damaged.
    pub fn is_initialized(&self) -> bool {
        let status = self.get().map(RaftNode::status);
        status.is_some_and(|status| status.initialized || status.refilling.is_some())
    }

    /// Whether the certificate of `node` may be renewed. Returns `true` if `node` is a member, or if this node does not
    /// know the membership yet.
    pub fn is_renewed(&self, node: NodeId) -> bool {
        let status = self
            .get()
            .map(RaftNode::status)
            .filter(|status| status.initialized);
        status.is_none_or(|status| status.voters.contains(&node) || status.learners.contains(&node))
    }

    /// Whether the cluster refuses `node`. It does if the node was removed, or if the node's data directory `instance`
    /// was fenced (barred from the cluster).
    pub fn is_shut_out(&self, node: NodeId, instance: InstanceId) -> bool {
        self.get().is_some_and(|raft| raft.is_shut_out(node, instance))
    }

    /// Whether the cluster has finalised the feature level `level` or a higher level, as far as this node knows. The
    /// level is that of the feature named `rivven`.
    pub async fn has_level(&self, level: u32) -> bool {
        let Some(raft) = self.get() else { return false };
        let levels = raft.finalized_features().await;
        levels.get(RIVVEN_FEATURE) >= Some(&level)
    }

    /// Refuses new proposals from now on, and waits until the proposals in progress have their results.
    pub async fn close_writes(&self) {
        self.writes.close().await;
    }

    /// Waits until this node has applied every acknowledged change, so that a caller finds its own change in
    /// [`Published`](rivven_cluster_metadata::published::Published).
    ///
    /// Stops waiting after 2 s without an error, because the caller's change is committed even if this node has not
    /// applied it yet.
    pub fn catch_up(&self) -> BoxFuture<'_, ()> {
        let follows = |raft: &RaftNode<ClusterState>| raft.watch().leadership().role != Role::Leader;
        async move {
            if self.get().is_some_and(follows) {
                let _ = self.read(Consistency::Linearizable, CATCH_UP_TIME, |_| ()).await;
            }
        }
        .boxed()
    }

    /// Proposes one operation, and waits until the leader has applied it. If the operation changes tokens, certificates
    /// or the list of replicated states, also waits up to 2 s until this node has applied it.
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

    /// Proposes a command that reports on this node's partition replicas, and waits until the command is applied.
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

    /// Applies `change` to the entry `name` in the cluster's list of replicated states. Returns `false` if the change
    /// is not valid for the current entry.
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

    /// Notes of all backups, from the state that this node has applied.
    pub async fn backup_notes(&self) -> Vec<crate::BackupNote> {
        let notes = |state: &ClusterState| crate::status::backup::note::all_in(&state.kv);
        let read = self.read(Consistency::Stale, Self::DEFAULT_TIMEOUT, notes).await;
        read.map(|read| read.value).unwrap_or_default()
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
