//! [`Rig`]: the nodes that a test runs in its own process, on loopback or on simulated machines.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

mod machine;
mod rig;

pub use machine::{FAST_DISK, Machine};
pub use rig::{Rig, TIMEOUT, link, ready};
