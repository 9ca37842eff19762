//! Client of a Raft group: finds the leader, submits proposals and repeats what is safe.
//!
//! Part of `rivven-raft`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

pub mod client;
pub mod session;
pub mod submit;

pub use client::{Client, ConnectError, KvClientWatch};
pub use session::Session;
pub use submit::proposal::{ProposalId, ProposeOptions};
