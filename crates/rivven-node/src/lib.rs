//! The `main` function of a clustered program, and the program `rivven-node`, which is its smallest user.
//!
//! | Task | Start with |
//! |---|---|
//! | Write a program for production | [`main`], [`App`] |
//! | Read its settings from the node's file | [`App::config`] |
//! | Answer calls | [`Call`], [`App::serve`] |
//! | Keep stored state for each key | [`Entity`], [`App::entities`] |
//! | Run a job on one node, or on each | [`App::singleton`], [`App::task`] |
//! | Replicate a state machine | [`State`], [`App::state`] |
//! | Produce and consume records | [`records`], [`consumer`], [`groups`] |
//! | Use the cluster from another program | [`Client`] |
//! | Test the program in one process | [`dev`], [`start`] |
//! | Test it as real processes | [`harness`] |
//!
//! This crate re-exports all of `rivven-cluster`, so a program needs no other crate of the project.
//!
//! This is a whole service, the example `service` of the repository. `docs/embedding.md` explains it.
//!
#![doc = concat!("```ignore\n", include_str!("../examples/service.rs"), "```")]
#![allow(
    clippy::missing_errors_doc,
    reason = "errors of the client document themselves, and those of the harness end a test or the demo"
)]

#[cfg(target_os = "linux")]
mod allocator;
mod app;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod client;
pub mod harness;
mod in_process;
mod signal;
mod supervisor;

#[cfg(target_os = "linux")]
pub use allocator::MuslAllocator;
pub use app::App;
#[doc(inline)]
pub use cli::main;
pub use in_process::{dev, dev_with, start};
pub use rivven_cluster::*;
pub use rivven_state::{DiskState, Replicated, State, StateAccess};
pub use {
    rivven_consumer as consumer, rivven_group as groups, rivven_log as records, rivven_state as states,
};
