//! Durable log, vote and snapshots for openraft, on redb.
#![doc = ""]
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

#[doc(inline)]
pub use rivven_raft_store_impl::*;
