//! Reports about the nodes of a cluster: whether each node answers, and whether it can serve.
//!
//! This crate is an internal part of `rivven-cluster`. Its modules may change in any release. They are meant for the
//! other crates of `rivven-cluster`, which depend on exactly this version.

mod bandwidth;
pub mod condition;
pub mod contacts;
mod distance;
mod fitness;
pub mod hand_over;
mod links;
pub mod observe;
pub mod peers;
mod reach;
pub mod renewal_timer;
pub mod report;
mod shared_rate;
