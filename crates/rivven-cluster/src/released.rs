//! Released methods and status rows for records, groups and states. They are part of this crate's API, so they cannot
//! move into the services of the crates that implement those features.
//!
//! The cluster's log lists the states. So every node can report and change them, even a node whose program runs no
//! state.

mod forwards;
mod state_changes;
mod state_list;
mod state_locator;

use std::sync::Arc;

use self::{forwards::Forwards, state_list::StateList};
use crate::{StartError, node::LocalNode};

/// Adds the services that every node has. `hosted` names the states that its program runs.
pub(crate) fn add_services(node: &LocalNode, hosted: Vec<String>) -> Result<(), StartError> {
    let services = &node.context.services;
    let parts = Arc::new(node.host_parts());
    if hosted.is_empty() {
        state_locator::serve(&parts);
    }
    services.add(Arc::new(StateList { node: parts, hosted }), true)?;
    services.add(Arc::new(Forwards(Arc::clone(&node.forwarded))), false)
}
