//! Released methods and rows that name records, groups or states, and so cannot be behind a service of those crates.
//!
//! The cluster's log lists the states, so every node reports and changes them, also one whose program has none.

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
