//! [`CommandObserver`]: learns which commands clients and operators propose to this node, which changes the group makes by
//! itself, and their results.

use rivven_kv::Refusal;
use rivven_transport_rpc::identity::Rights;
use rivven_types::NodeId;

use crate::{
    SessionId,
    system::membership::{JoinRequest, MembershipEventKind},
};

/// Request of a client or operator.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum ObservedCommand<'a> {
    /// Encoded command of the state machine.
    Command(&'a [u8]),
    /// Encoded query of the state machine.
    Query(&'a [u8]),
    /// Opens a session.
    OpenSession,
    /// Ends a session.
    CloseSession(SessionId),
    /// Finalises a level of this feature.
    Finalize(&'a str, u32),
}

/// Change that no client or operator has requested.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum OwnChange<'a> {
    /// A node asks to join, or has another data directory, address, zone or role than before.
    Join(&'a JoinRequest),
    /// The leader changes a member.
    Member {
        /// The member.
        node: NodeId,
        /// Kind of the change.
        change: &'a MembershipEventKind,
        /// Reason, as a clause about the member.
        reason: &'a str,
    },
    /// The leader finalises a level of this feature, because every member supports it.
    Finalize(&'a str, u32),
}

/// Result of an [`ObservedCommand`] or [`OwnChange`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum ObservedResult<'a> {
    /// The command was applied, with this encoded response if it is known.
    Applied(Option<&'a [u8]>),
    /// Nothing was changed.
    Refused(&'a Refusal),
    /// The command may have been applied.
    Unknown,
}

/// Learns which commands clients and operators propose to this node, and which changes it makes by itself as the
/// leader, for example for an audit log.
///
/// Called in the task that handles the request, so it must be fast. Renewals of sessions are left out, as are requests
/// that another node must answer.
pub trait CommandObserver: Send + Sync + 'static {
    /// Whether applied commands are of interest too, not only refused ones.
    fn observes_applied(&self) -> bool;

    /// Called after each command, with the `rights` of its sender.
    fn observe(&self, rights: &Rights, command: ObservedCommand<'_>, result: ObservedResult<'_>);

    /// Called after each change without a request, on the leader alone.
    fn observe_own(&self, change: OwnChange<'_>, result: ObservedResult<'_>);
}
