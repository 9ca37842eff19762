//! The replicated state of a node: the application's state machine, the system state around it, and their snapshots.

pub(crate) mod applied;
mod member_events;
pub(crate) mod snapshot;
