//! The replicated state of a node: the application's state machine, the system state around it, and their snapshots.

pub(crate) mod applied;
pub(crate) mod erased;
mod member_events;
pub(crate) mod readers;
pub(crate) mod snapshot;
