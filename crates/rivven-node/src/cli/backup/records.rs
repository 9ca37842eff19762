//! Restores topics into a running cluster.

pub(super) mod common;
mod handover;
pub(super) mod lacks;
mod obstacles;
pub(crate) mod restore;
mod target;
