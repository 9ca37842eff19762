//! Certificates of a cluster: its authority, the identity of a node, renewal, and join tokens.
//!
//! Part of `rivven-transport`, which re-exports it, and usable without QUIC.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod base32;
mod clock;
pub mod identity;
pub mod internal;
pub mod issuer;
pub mod join;
mod upkeep;
