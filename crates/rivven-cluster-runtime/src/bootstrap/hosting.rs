//! Start of a service whose data the cluster's own log lists, and which uses the inner parts of the node.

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
    /// Id of a node that runs such a service: the asked one if it does.
    pub Locate = 0x0702, "state.locate", Client, 16 => 16, () => NodeId, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
}

/// Parts of a node that such a service uses.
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
    /// Makes the node run the service that `start` starts, which has the entries `names` of that list.
    #[must_use]
    fn hosting(
        self,
        names: Vec<String>,
        start: impl FnOnce(HostParts) -> Arc<dyn Service> + Send + 'static,
    ) -> Self;
}
