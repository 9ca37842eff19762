//! Interface for starting a *hosted* service, such as `rivven-state`. Unlike an ordinary service, a hosted service uses
//! the internal parts of the node, and the cluster's Raft log refers to its data.

use std::sync::Arc;

use rivven_cluster_state::published::Published;
use rivven_transport::{
    Router, TaskGroup,
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use rivven_types::NodeId;

use crate::{Service, context::Context, raft_handle::RaftHandle};

methods! {
    /// Asks which node runs replicated states. A receiver that runs them answers with its own id. Any other receiver
    /// answers with the id of a member that runs them.
    pub Locate = 0x0702, "state.locate", Client, 16 => 16, () => NodeId, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
}

/// Internal parts of a node that a hosted service, such as replicated states, uses.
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

/// Extends the builder of a node, so that the node can host a service such as replicated states.
pub trait Hosting {
    /// Makes the node run the service that `start` creates. `names` are the names of the replicated states that this
    /// service runs.
    #[must_use]
    fn hosting(
        self,
        names: Vec<String>,
        start: impl FnOnce(HostParts) -> Arc<dyn Service> + Send + 'static,
    ) -> Self;
}
