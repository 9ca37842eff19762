//! Simulation of whole clusters in one thread and in simulated time. Equal seeds give equal runs, bit for bit.
//!
//! See `docs/design/simulation.md` for how to run, replay and extend it.

pub use rivven_sim::{Chance, Trace, linear};
pub mod broker;
pub mod clients;
pub mod cluster;
pub mod faults;
pub mod history;
pub mod host;
pub mod invariants;
pub mod logs;
pub mod members;
pub mod operator;
pub mod oracle;
pub mod priority;
pub mod run;
pub mod scenario;
