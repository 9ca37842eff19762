//! Replicated state of a cluster, and the commands that change it.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.

pub mod api_tokens;
pub mod certificates;
pub mod join_tokens;
pub mod machine;
pub mod memory;
pub mod op;
pub mod published;
pub mod states;

pub use api_tokens::{API_TOKEN_LIFE, ApiToken, ApiTokenRefusal, MAX_API_TOKENS};
pub use certificates::{Revocation, Revoke, RevokeRefusal};
