//! [`HostParts`]: the internal parts of a node that the service of the replicated states uses.
//!
//! That service runs Raft groups of its own, for which [`ServiceNode`](crate::ServiceNode) does not offer enough.

use std::sync::Arc;

use rivven_cluster_metadata::published::Published;
use rivven_transport::{
    Router, TaskGroup,
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use rivven_types::NodeId;

use crate::{context::Context, raft_handle::RaftHandle};

methods! {
    /// Asks which node runs replicated states. A receiver that runs them answers with its own id. Any other receiver
    /// answers with the id of a member that runs them.
    pub Locate = 0x0702, "state.locate", Client, 16 => 16, () => NodeId, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
        const IS_IDEMPOTENT: bool = true;
    };
}

/// Internal parts of a node that the replicated states use.
#[derive(Debug)]
pub struct HostParts {
    /// Raft node of the cluster.
    pub raft: Arc<RaftHandle>,
    /// Settings, identity and connections.
    pub context: Arc<Context>,
    /// Cluster state, as far as this node has applied the Raft log.
    pub published: Arc<Published>,
    /// Router on which the node's call handlers are registered.
    pub router: Router,
    /// Tasks of the node.
    pub tasks: TaskGroup,
}
