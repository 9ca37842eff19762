//! Methods and status rows for replicated states, which `rivven-state` implements.
//!
//! The list of replicated states is stored in the cluster's Raft log. Every node can therefore report on the states and
//! change their entries, even if its program runs no state.

mod changes;
mod list;
pub(crate) mod locator;

use std::sync::Arc;

use rivven_cluster_runtime::bootstrap::HostParts;

use self::list::StateList;
use crate::{StartError, node::LocalNode};

/// Adds the services that every node has. Returns the parts of the node, which these services keep alive.
pub(crate) fn add_services(node: &LocalNode) -> Result<Arc<HostParts>, StartError> {
    let services = &node.context.services;
    let parts = Arc::new(node.host_parts());
    let state_list = StateList {
        node: Arc::clone(&parts),
        hosted: Arc::clone(&node.hosted_states),
    };
    services.add(Arc::new(state_list))?;
    Ok(parts)
}
