//! Provokes the problems of the catalogue in simulated time, and follows their remedies.
//!
//! A program of its own, because the first simulated node turns the wall clock of the whole process into a simulated
//! one.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

mod backups;
mod disk;
mod drains;
mod founding;
mod limits;
mod listings;
mod members;
mod memory;
mod network;
mod operator;
mod partitions;
mod reconnects;
mod settings;
mod tasks;
mod timeouts;
