//! [`CommandObserver`]: learns which commands clients and operators propose to this node, which changes the group makes by
//! itself, and their results.

use std::{mem, sync::Arc};

use rivven_kv::Refusal;
use rivven_transport_rpc::identity::Role;
use rivven_types::NodeId;

use crate::{
    SessionId,
    command::{NAMESPACE_APPLICATION, NAMESPACE_SESSION, NAMESPACE_SYSTEM},
    system::{
        Reply, SessionTag, SystemCommand,
        membership::{JoinRequest, MembershipEventKind},
    },
    wire::{ProposeResponse, WireProposal},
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

    /// Called after each command.
    fn observe(&self, command: ObservedCommand<'_>, result: ObservedResult<'_>);

    /// Called after each change without a request, on the leader alone.
    fn observe_own(&self, change: OwnChange<'_>, result: ObservedResult<'_>);
}

/// Observer of the requests of one caller.
#[derive(Clone)]
pub struct Observer(Arc<dyn CommandObserver>);

impl std::fmt::Debug for Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

/// Proposals that have no answer yet. They may be applied although their caller leaves, so dropping them reports them
/// too.
pub struct Unanswered {
    observer: Observer,
    proposals: Vec<WireProposal>,
}

impl std::fmt::Debug for Unanswered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Unanswered").finish_non_exhaustive()
    }
}

impl Unanswered {
    /// Reports the results.
    pub fn answered(mut self, responses: &[ProposeResponse]) {
        let proposals = mem::take(&mut self.proposals);
        self.observer.answered(&proposals, responses);
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        for proposal in &self.proposals {
            self.observer.report(proposal, ObservedResult::Unknown);
        }
    }
}

impl Observer {
    /// Observer for a caller with this role; `None` if there is none, or if the caller is a node, which forwards
    /// commands that it has observed itself.
    pub fn of(observer: Option<&Arc<dyn CommandObserver>>, role: Option<Role>) -> Option<Self> {
        let observer = observer.filter(|_| matches!(role, Some(Role::Client | Role::Operator)))?;
        Some(Self(Arc::clone(observer)))
    }

    /// Reports a proposal that was refused before it reached the log.
    pub fn refused(&self, proposal: &WireProposal, refusal: &Refusal) {
        self.report(proposal, ObservedResult::Refused(refusal));
    }

    /// Reports a refused read.
    pub fn refused_query(&self, query: &[u8], refusal: &Refusal) {
        self.0
            .observe(ObservedCommand::Query(query), ObservedResult::Refused(refusal));
    }

    /// Remembers proposals until they are answered. `None` if only refused ones are of interest.
    pub fn remember(&self, proposals: &[WireProposal]) -> Option<Unanswered> {
        self.0.observes_applied().then(|| Unanswered {
            observer: self.clone(),
            proposals: proposals.to_vec(),
        })
    }

    /// Reports the proposals that were answered by the log.
    fn answered(&self, proposals: &[WireProposal], responses: &[ProposeResponse]) {
        for (proposal, response) in proposals.iter().zip(responses) {
            match response {
                // Reported when it was refused, or repeated by the caller.
                ProposeResponse::Refused(_)
                | ProposeResponse::NotLeader { .. }
                | ProposeResponse::Overloaded
                | ProposeResponse::Stopped { .. } => {}
                ProposeResponse::Held { .. } => self.report(proposal, ObservedResult::Applied(None)),
                ProposeResponse::Unknown { .. } => self.report(proposal, ObservedResult::Unknown),
                ProposeResponse::Done { .. } if proposal.namespace == NAMESPACE_SYSTEM => {
                    self.report(proposal, ObservedResult::Applied(None));
                }
                ProposeResponse::Done { reply } => match Reply::decode(reply) {
                    Some(Reply::Response(response)) => {
                        self.report(proposal, ObservedResult::Applied(Some(&response)));
                    }
                    Some(Reply::Refused(refusal)) => {
                        self.report(proposal, ObservedResult::Refused(&refusal));
                    }
                    Some(Reply::NoSession | Reply::NotKept | Reply::Passed) | None => {
                        self.report(proposal, ObservedResult::Unknown);
                    }
                },
            }
        }
    }

    fn report(&self, proposal: &WireProposal, result: ObservedResult<'_>) {
        match proposal.namespace {
            NAMESPACE_APPLICATION => self.0.observe(ObservedCommand::Command(&proposal.body), result),
            NAMESPACE_SESSION => {
                if let Some((_, command)) = SessionTag::decode(&proposal.body) {
                    self.0.observe(ObservedCommand::Command(&command), result);
                }
            }
            NAMESPACE_SYSTEM => {
                let command = match postcard::from_bytes(&proposal.body) {
                    Ok(SystemCommand::OpenSession { .. }) => ObservedCommand::OpenSession,
                    Ok(SystemCommand::CloseSession { session }) => ObservedCommand::CloseSession(session),
                    Ok(SystemCommand::Finalize { feature, level, .. }) => {
                        return self.0.observe(ObservedCommand::Finalize(&feature, level), result);
                    }
                    // The other commands are never accepted from clients and operators.
                    Ok(_) | Err(_) => return,
                };
                self.0.observe(command, result);
            }
            _ => {}
        }
    }
}
