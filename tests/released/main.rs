//! The data directories, stores and backups of every release open whole.

#![cfg(unix)]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod data;
mod level_8;
mod level_9;
mod rows;
