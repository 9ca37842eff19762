//! Methods and status rows for records, consumer groups and replicated states. Other crates implement these features.
//! The methods and rows must still stay here, because earlier releases have made them part of this crate's public API.
//!
//! The list of replicated states is stored in the cluster's Raft log. Every node can therefore report on the states and
//! change their entries, even if its program runs no state.

mod forwards;
mod state_changes;
mod state_list;
mod state_locator;

use std::sync::Arc;

use self::{forwards::Forwards, state_list::StateList};
use crate::{StartError, node::LocalNode};

/// Adds the services that every node has. `hosted` names the replicated states that the node's program runs.
pub(crate) fn add_services(node: &LocalNode, hosted: Vec<String>) -> Result<(), StartError> {
    let services = &node.context.services;
    let parts = Arc::new(node.host_parts());
    if hosted.is_empty() {
        state_locator::serve(&parts);
    }
    services.add(Arc::new(StateList { node: parts, hosted }), true)?;
    services.add(Arc::new(Forwards(Arc::clone(&node.forwarded))), false)
}
