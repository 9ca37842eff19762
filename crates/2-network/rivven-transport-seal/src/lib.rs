//! Encrypted and authenticated datagrams between the members of a cluster, and the rotation of their keys.
//!
//! Part of `rivven-transport`, which re-exports it, and usable without QUIC.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

pub mod datagram;
pub mod gossip_keys;
pub mod internal;
mod secret_file;
