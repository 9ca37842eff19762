//! Membership of the group: which nodes belong to it and which of them vote.
//!
//! [`record`] is the replicated part. The rules are pure functions over the leader's state:
//!
//! - [`view`]: input of the rules.
//! - [`quorum`]: fault tolerance of a set of voters.
//! - [`goal`]: choice of the voters.
//! - [`plan`]: the next step, and all steps of a requested change.
//! - [`priority`]: choice of the leader.
//! - [`sender_check`]: refuses messages of removed nodes.
//!
//! A change is first written to the replicated state. The next step is then computed after each completed
//! one, from replicated state and the leader's view of its peers alone, so a new leader continues an
//! unfinished change.

mod events;
mod goal;
mod joiner;
mod plan;
mod priority;
mod quorum;
mod reason;
mod record;
mod refusal;
pub(crate) mod replace;
mod sender_check;
mod step;
#[cfg(test)]
mod tests;
mod view;
pub(crate) mod wire;

pub(crate) use self::{
    events::Journal,
    goal::MAX_VOTERS as MAX_VOTER_TARGET,
    joiner::Joiner,
    plan::{Next, next, plan},
    priority::{MAX_LAG, Preference},
    reason::changes,
    record::{MAX_REASON_BYTES, MemberCommand, MemberRecord, Records},
    sender_check::{Exclusion, SenderCheck},
    view::{Health, MemberView, Policy, View},
    wire::{AskMembership, RemovedNotice},
};
pub use self::{
    events::{MAX_MEMBERSHIP_EVENTS, MembershipEvent, MembershipEventKind},
    quorum::QuorumState,
    record::{DEFAULT_PRIORITY, JoinRequest, MAX_MEMBERS, MAX_PRIORITY, MemberRole},
    refusal::MemberRefusal,
    step::{MemberChange, MemberStep, MembershipPlan, StepBlocker},
    view::Replace,
    wire::{MemberInfo, MemberStanding, MembershipView},
};
