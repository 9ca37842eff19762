//! States of `rivven-state` in simulated clusters.

mod bugs;
mod faults;
mod operations;
mod rig;
mod states;
mod upgrades;

rivven_sim::seeded_entropy!();
