//! Credentials of a running cluster: API tokens, join tokens, revocations, authorities and gossip keys.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

pub mod api_tokens;
pub mod authorities;
pub mod gossip_keys;
pub mod join_tokens;
pub mod revocation;

pub use api_tokens::{ApiTokenError, PresentedToken};
pub use authorities::{IssuerKey, MemberTrust, TrustChange};
pub use join_tokens::JoinTokenError;
pub use revocation::{CertificateState, Certificates, RevokeError};
