//! Replicated state of a cluster, and the commands that change it.
//!
//! This crate is part of `rivven-cluster`, which re-exports its items at the top level. The modules are meant for the
//! other crates of `rivven-cluster`, and may change in any release. Those crates therefore require exactly this
//! version.

pub mod api_tokens;
pub mod certificates;
pub mod join_tokens;
pub mod machine;
pub mod memory;
pub mod op;
pub mod published;
pub mod states;
pub mod transactions;

pub use api_tokens::{API_TOKEN_LIFE, ApiToken, ApiTokenRefusal, MAX_API_TOKENS};
pub use certificates::{Revocation, Revoke, RevokeRefusal};
