//! [`Consumer`] reads its share of the partitions of `rivven-log` in a group of `rivven-group`, and commits.
//!
#![doc = include_str!("../README.md")]

mod commits;
mod consumer;
mod error;
mod options;
mod starts;

pub use consumer::{Consumer, Message};
pub use error::ConsumeError;
pub use options::{ConsumerOptions, OutOfRange, StartAt};
