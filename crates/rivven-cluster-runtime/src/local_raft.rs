//! [`LocalRaft`]: reads and changes of the replicated state through the Raft node of this process.

pub(crate) mod kv;
mod placement;
mod scan;
mod writes;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_client::{ReadError, WriteError, kv::Guards};
use rivven_cluster_state::{
    join_tokens::TokenCommand,
    machine::{ClusterState, OpResponse},
    op::Op,
    published::Published,
};
use rivven_partition::{Applied, PartitionCommand, ReplicaCommand};
use rivven_raft::{Consistency, NodeDir, ProposeOptions, RaftConfig, RaftNode, Read};
use rivven_transport::{Router, join::TokenRefusal};
use rivven_transport_rpc::internal::lock;
use rivven_types::{InstanceId, NodeId};
use tokio::sync::{SetOnce, watch};

use self::writes::RunningWrites;
use crate::{StartError, context::Context, founding::Founding, status::Stage};

pub use self::kv::DEFAULT_TIMEOUT;

/// Maximum number of founders passed to Raft, besides this node. They matter only until the membership is known. A node
/// that joins is not among them, and would exceed the limit if the maximum number of nodes had founded the cluster.
const MAX_CONTACTS: usize = 14;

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
    /// Locks and elections that a shutdown releases.
    pub guards: Guards,
    router: Router,
    /// Data directory, until Raft takes it over.
    dir: Mutex<Option<NodeDir>>,
}

impl LocalRaft {
    /// Creates a node whose Raft is not started yet.
    pub fn new(context: Context, router: Router, dir: NodeDir) -> Self {
        Self {
            node: SetOnce::new(),
            published: Arc::new(Published::new()),
            context,
            writes: RunningWrites::default(),
            guards: Guards::default(),
            router,
            dir: Mutex::new(Some(dir)),
        }
    }

    /// Starts Raft. The node must have accepted `founding`.
    ///
    /// # Errors
    /// Raft cannot open its data or refuses its settings.
    pub async fn start(&self, founding: &Founding) -> Result<RaftNode<ClusterState>, StartError> {
        let (config, local) = (&self.context.config, &self.context.local);
        let peers = founding
            .founders
            .keys()
            .copied()
            .filter(|node| *node != local.node)
            .take(MAX_CONTACTS);
        let raft = RaftConfig {
            node_id: local.node,
            peers: peers.collect(),
            election_timeout_ms: config.election_timeout_ms.clone(),
            heartbeat_interval_ms: config.heartbeat_interval_ms,
        };
        let members = &config.members;
        let mut builder = RaftNode::builder(raft)
            .cluster_name(&local.cluster.to_string())
            .voter_target(members.voter_target)
            .voter_replace_after(members.voter_replace_after)
            .priority_hold(members.priority_hold)
            .replace(members.replace)
            .transport(self.context.transport.clone(), self.router.clone())
            .state_machine(ClusterState::new(Arc::clone(&self.published)));
        if let Some(dir) = self.take_dir() {
            builder = builder.data_dir(dir);
        }
        if config.lease_reads {
            builder = builder.lease_reads();
        }
        if let Some(after) = members.auto_finalize_after {
            builder = builder.auto_finalize(after);
        }
        if let Some(rate) = config.max_snapshot_rate {
            builder = builder.max_snapshot_rate(rate);
        }
        if let Some(machine) = &self.context.machine {
            builder = builder
                .simulated_disk(&machine.log)
                .tasks(machine.tasks.child())
                .seed(machine.seed)
                .clock_percent(machine.clock_percent);
        }
        let node = builder.start().await?;
        node.observe_commands(Arc::new(self.context.audit.clone()));
        // Called once: by the start of the node, or without an accepted founding by the bootstrap task.
        let _ = self.node.set(node.clone());
        Ok(node)
    }

    /// Takes the data directory, unless Raft has it. Dropping it releases the directory.
    pub fn take_dir(&self) -> Option<NodeDir> {
        lock(&self.dir).take()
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
