//! Start of the replicas of `rivven-state` on a node.

use std::sync::Arc;

use rivven_cluster_state::published::Published;
use rivven_transport::{Router, TaskGroup};

use crate::{
    context::{Context, StateHost},
    raft_handle::RaftHandle,
};

/// Parts of a node that its replicas use.
#[derive(Debug)]
pub struct HostParts {
    /// Raft node of the cluster.
    pub raft: Arc<RaftHandle>,
    /// Settings, identity and connections.
    pub context: Arc<Context>,
    /// State that the node has applied.
    pub published: Arc<Published>,
    /// Handlers of the node.
    pub router: Router,
    /// Tasks of the node.
    pub tasks: TaskGroup,
}

/// Setting of the builder of a node.
pub trait Hosting {
    /// Makes the node run the replicas that `start` starts.
    #[must_use]
    fn hosting(self, start: impl FnOnce(HostParts) -> Arc<dyn StateHost> + Send + 'static) -> Self;
}
