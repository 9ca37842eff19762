//! [`Consumer`] reads its share of the partitions of `rivven-log` in a group of `rivven-group`, and commits.
//! [`BatchConsumer`] does so in batches, and leaves the acknowledgements to the program.
//!
#![doc = include_str!("../README.md")]

mod batch;
mod claims;
mod commits;
mod consumer;
mod delivery;
mod error;
mod options;
mod starts;
mod window;

pub use batch::{BatchConsumer, Event};
pub use consumer::{Consumer, Message};
pub use delivery::{Delivery, Partition};
pub use error::ConsumeError;
pub use options::{ConsumerOptions, OutOfRange, StartAt};
