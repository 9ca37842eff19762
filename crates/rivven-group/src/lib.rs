//! Groups of workers that share partitions or numbered shards.
//!
//! | Task | Start with |
//! |---|---|
//! | Offer groups on a node | [`serve`] |
//! | Work on a share of the partitions | [`Groups`], [`Group::join`], [`Claim`] |
//! | List, describe, reset and delete groups | [`Groups::list`], [`Group`] |
//! | Serve the consumers of another protocol | [`Group::heartbeat`] |
//!
#![doc = include_str!("../README.md")]

mod assign;
mod coordinator;
mod error;
pub mod findings;
mod front;
mod groups;
mod link;
mod offsets;
mod planted;
mod record;
mod service;
#[cfg(test)]
mod tests;
mod types;
mod wire;
mod worker;

#[doc(hidden)]
pub use assign::assign_alike;
pub use error::GroupError;
#[doc(hidden)]
pub use groups::scan::{GroupInfo, GroupScan};
pub use groups::{Group, Groups, MemberInfo};
pub use service::{serve, state::METRICS};
pub use types::{Assignment, MemberId, Offset, PartitionId, Subscription};
pub use worker::{Worker, claim::Claim};
