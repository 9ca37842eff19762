//! Tells the [`CommandObserver`] about the proposals and queries of clients and operators.

use std::{mem, sync::Arc};

use rivven_kv::Refusal;
use rivven_raft_client::{
    CommandObserver, ObservedCommand, ObservedResult,
    command::Namespace,
    system::{Reply, SessionTag, SystemCommand},
    wire::{ProposeResponse, WireProposal},
};
use rivven_transport_rpc::{
    Caller,
    identity::{Rights, Role},
};
use rivven_types::internal::encoding;

/// Observer of the requests of one caller.
#[derive(Clone)]
pub(super) struct Observer {
    observer: Arc<dyn CommandObserver>,
    rights: Rights,
}

impl std::fmt::Debug for Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}

/// Proposals that have no answer yet. Dropping this value reports them with an unknown result, because they may still
/// be applied after their caller has gone.
pub(super) struct Unanswered {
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
    pub(super) fn answered(mut self, responses: &[ProposeResponse]) {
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
    /// Returns the observer for `caller`, or `None` if no observer is set. Also returns `None` if the
    /// caller is a node, because a node has already observed the commands that it forwards.
    pub(super) fn of(observer: Option<&Arc<dyn CommandObserver>>, caller: &Caller) -> Option<Self> {
        let observer = observer.filter(|_| matches!(caller.role, Some(Role::Client | Role::Operator)))?;
        Some(Self {
            observer: Arc::clone(observer),
            rights: caller.rights.clone(),
        })
    }

    /// Reports a proposal that was refused before it reached the log.
    pub(super) fn refused(&self, proposal: &WireProposal, refusal: &Refusal) {
        self.report(proposal, ObservedResult::Refused(refusal));
    }

    /// Reports a refused read.
    pub(super) fn refused_query(&self, query: &[u8], refusal: &Refusal) {
        self.observe(ObservedCommand::Query(query), ObservedResult::Refused(refusal));
    }

    /// Remembers proposals until they are answered. Returns `None` if the observer wants to see only refused proposals.
    pub(super) fn remember(&self, proposals: &[WireProposal]) -> Option<Unanswered> {
        self.observer.observes_applied().then(|| Unanswered {
            observer: self.clone(),
            proposals: proposals.to_vec(),
        })
    }

    /// Reports the result of each proposal that has reached the log.
    fn answered(&self, proposals: &[WireProposal], responses: &[ProposeResponse]) {
        for (proposal, response) in proposals.iter().zip(responses) {
            match response {
                // The observer is not told about these four responses. It has already been told about a `Refused`
                // proposal, at the time of the refusal. The other three responses are not final, because the caller
                // retries the proposal.
                ProposeResponse::Refused(_)
                | ProposeResponse::NotLeader { .. }
                | ProposeResponse::Overloaded
                | ProposeResponse::Stopped { .. } => {}
                ProposeResponse::Held { .. } => self.report(proposal, ObservedResult::Applied(None)),
                ProposeResponse::Unknown { .. } => self.report(proposal, ObservedResult::Unknown),
                ProposeResponse::Done { .. } if proposal.namespace == Namespace::System.number() => {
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

    fn observe(&self, command: ObservedCommand<'_>, result: ObservedResult<'_>) {
        self.observer.observe(&self.rights, command, result);
    }

    fn report(&self, proposal: &WireProposal, result: ObservedResult<'_>) {
        match Namespace::of(proposal.namespace) {
            Some(Namespace::Application) => self.observe(ObservedCommand::Command(&proposal.body), result),
            Some(Namespace::Session) => {
                if let Some((_, command)) = SessionTag::decode(&proposal.body) {
                    self.observe(ObservedCommand::Command(&command), result);
                }
            }
            Some(Namespace::System) => {
                let command = match encoding::from_bytes(&proposal.body) {
                    Ok(SystemCommand::OpenSession { .. } | SystemCommand::OpenNamedSession { .. }) => {
                        ObservedCommand::OpenSession
                    }
                    Ok(SystemCommand::CloseSession { session }) => ObservedCommand::CloseSession(session),
                    Ok(SystemCommand::Finalize { feature, level, .. }) => {
                        return self.observe(ObservedCommand::Finalize(&feature, level), result);
                    }
                    // The observer sees only the commands of clients and operators, and they cannot submit any other
                    // system command.
                    Ok(_) | Err(_) => return,
                };
                self.observe(command, result);
            }
            Some(Namespace::Client) | None => {}
        }
    }
}
