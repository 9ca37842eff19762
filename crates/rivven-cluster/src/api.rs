//! Methods of [`Cluster`](crate::Cluster) by subject. Each forwards to the crate that does the work.

mod access;
pub(super) mod backup;
mod call_leader;
mod calls;
mod data_plane;
mod dev;
mod entities;
pub(super) mod features;
mod health;
mod members;
mod shards;
mod singleton;
pub(crate) mod start;
mod streams;
