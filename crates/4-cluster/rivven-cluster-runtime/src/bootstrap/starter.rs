//! [`RaftStarter`]: starts the Raft node of this process. Raft starts only after the node has accepted a *founding*:
//! the agreement of the first nodes to create the cluster.

use std::sync::{Arc, Mutex};

use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_raft::{NodeDir, RaftConfig, RaftNode};
use rivven_transport::Router;
use rivven_types::internal::lock;

use crate::{StartError, context::Context, founding::Founding, quotas::memory, raft_handle::RaftHandle};

/// Maximum number of initial peers that are passed to Raft. The peers are the nodes that founded the cluster, and Raft
/// needs them only until it knows the membership.
///
/// Raft accepts at most 15 initial nodes, including this node. Without the cap, a node that joins a cluster with 15
/// founders would exceed that limit.
const MAX_CONTACTS: usize = 14;

/// Starts the Raft node. Holds the data directory until Raft takes it over.
#[derive(Debug)]
pub struct RaftStarter {
    pub(super) raft: Arc<RaftHandle>,
    pub(super) context: Arc<Context>,
    published: Arc<Published>,
    router: Router,
    dir: Mutex<Option<NodeDir>>,
}

impl RaftStarter {
    /// Prepares to start the Raft node. Once started, the node is reachable through `raft`, and applies its log to
    /// `published`.
    pub fn new(
        raft: &Arc<RaftHandle>,
        context: &Arc<Context>,
        published: &Arc<Published>,
        router: &Router,
        dir: NodeDir,
    ) -> Self {
        Self {
            raft: Arc::clone(raft),
            context: Arc::clone(context),
            published: Arc::clone(published),
            router: router.clone(),
            dir: Mutex::new(Some(dir)),
        }
    }

    /// Starts Raft. The node must have accepted `founding`.
    ///
    /// # Errors
    /// Raft cannot open its data or refuses its settings.
    pub async fn start(&self, founding: &Founding) -> Result<RaftNode<ClusterState>, StartError> {
        let config = &self.context.config;
        let local = &self.context.local;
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
        if let Some(bytes) = memory::log_cache_bytes(&self.context) {
            builder = builder.log_cache_bytes(bytes);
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
        self.raft.set(node.clone());
        Ok(node)
    }

    /// Transfers ownership of the data directory to the caller. Returns `None` if the directory was already taken, for
    /// example to start Raft. Dropping the result releases the directory.
    pub fn take_dir(&self) -> Option<NodeDir> {
        lock(&self.dir).take()
    }
}
