//! Nodes that run but cannot serve give way, and nodes that are only slow do not. In simulated time.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]

mod calm;
mod disks;
mod links;
mod rig;

rivven_sim::seeded_entropy!();
