//! Interoperability tests of all providers: handshake, Retry, key update, echo of 1 MiB, and errors; also the
//! certificate authorities that each provider accepts.
//!
//! With `--features crypto-ring,crypto-aws-lc-rs`, the pure Rust provider is tested against these providers.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]
#![allow(
    clippy::disallowed_methods,
    reason = "a test ends with its runtime, and so do its tasks"
)]

mod authorities;
mod providers;
mod support;
