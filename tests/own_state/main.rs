//! States of `rivven-state` in simulated clusters.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]

mod alarms;
mod applications;
mod bugs;
mod faults;
mod founding;
mod migrations;
mod old_copies;
mod operations;
mod replays;
mod restarts;
mod scheduled;
mod shrinking;
mod skips;
mod state_simulation;
mod states;
mod upgrades;

rivven_sim::seeded_entropy!();
