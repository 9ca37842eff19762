//! Consumers that read partitions of `rivven-log` as members of a `rivven-group` group, and commit their offsets.
//!
//! [`Consumer`] returns one record at a time. [`BatchConsumer`] returns batches, and leaves the acknowledgements to the
//! program.
//!
#![doc = include_str!("../README.md")]

mod batch;
mod checkpoint;
mod claims;
mod commits;
mod consumer;
mod delivery;
mod error;
mod failed;
mod options;
mod starts;
mod window;

pub use batch::{BatchConsumer, Event};
#[doc(hidden)]
pub use checkpoint::restored_offset;
pub use consumer::{Consumer, Message};
pub use delivery::{Delivery, Partition};
pub use error::ConsumeError;
pub use options::{ConsumerOptions, OutOfRange, StartAt};
