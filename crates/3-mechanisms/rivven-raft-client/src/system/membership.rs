//! Membership of the group: which nodes belong to it and which of them vote.
//!
//! `record` is the replicated part. The rules are pure functions over the leader's state:
//!
//! - `view`: input of the rules.
//! - `quorum`: fault tolerance of a set of voters.
//! - `goal`: choice of the voters.
//! - `plan`: the next step, and all steps of a requested change.
//! - `priority`: choice of the leader.
//!
//! A change is first written to the replicated state. The next step is then computed after each completed
//! one, from replicated state and the leader's view of its peers alone, so a new leader continues an
//! unfinished change.

pub(crate) mod change;
mod describe;
mod events;
mod goal;
pub(crate) mod plan;
mod priority;
mod quorum;
mod reason;
mod record;
mod refusal;
pub(crate) mod replace;
mod step;
#[cfg(test)]
mod tests;
mod view;
pub(crate) mod wire;

pub(crate) use self::record::{MemberRecord, Names};
pub use events::{MAX_MEMBERSHIP_EVENTS, MembershipEvent, MembershipEventKind};
pub use plan::Next;
pub use priority::Preference;
pub use quorum::QuorumState;
pub use record::{
    DEFAULT_PRIORITY, JoinRequest, MAX_MEMBERS, MAX_PRIORITY, MemberCommand, MemberRole, Records,
};
pub use refusal::MemberRefusal;
pub use step::{MemberChange, MemberStep, MembershipPlan, StepBlocker};
pub use view::{Health, MemberView, Policy, Replace, View};
pub use wire::{MemberInfo, MemberStanding, MembershipView};
