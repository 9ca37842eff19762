//! The replicated state of a node: the application's state machine, the system state around it, and their snapshots.

pub(crate) mod applied;
pub(crate) mod erased;
mod member_events;
mod published;
pub(crate) mod readers;
pub(crate) mod sender_check;
pub(crate) mod snapshot;
