//! The `rivven-node` binary, and a harness that runs it as real processes.
//!
//! [`harness`] starts and kills nodes as child processes; `rivven-node demo`, `cargo xtask cluster-test` and the
//! tests use it.
#![allow(
    clippy::missing_errors_doc,
    reason = "errors of the client document themselves, and those of the harness end a test or the demo"
)]

pub mod cli;
#[doc(hidden)]
pub mod client;
pub mod harness;
mod signal;
mod supervisor;
