//! Nodes that run but cannot serve give way, and so do those that are much slower than the others. In simulated time.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]

mod calm;
mod disks;
mod fitness_simulation;
mod links;
mod many_members;
mod slow;

rivven_sim::seeded_entropy!();
