//! Submits proposals to the current leader. Retries until the outcome is done, not done or unknown.

pub mod bulk;
pub(crate) mod forward_batch;
pub mod proposal;

use std::{pin::pin, sync::Arc, time::Duration};

use crate::{
    ProposeError, StateMachine,
    error::{Down, leader_replaced, not_leader},
    limits::ProposalLimits,
    system::{SystemCommand, SystemResponse},
    wire::{ProposeMany, ProposeResponse},
};
use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Either, select},
};
use rivven_kv::Refusal;
use rivven_transport_rpc::{CallError, Outcome, identity::Principal};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

use self::proposal::ProposeOptions;
use crate::submit::proposal::{response, system_response};

pub use self::forward_batch::BatchForwarder;
pub use self::proposal::Proposal;

/// Size in bytes at which a message takes no further proposal. A single proposal may be larger.
const BATCH_BYTES: usize = 1 << 20;

/// Bytes counted per proposal in addition to its body, for namespace and lengths.
const PROPOSAL_OVERHEAD_BYTES: usize = 16;

/// Interval at which a request to the leader is repeated.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until a request to the leader may be repeated. Returns `false` if the deadline leaves no time for that.
pub async fn may_retry(deadline: Instant) -> bool {
    if Instant::now() + RETRY_INTERVAL >= deadline {
        return false;
    }
    sleep(RETRY_INTERVAL).await;
    true
}

/// Outcome of a proposal, with the encoded response.
pub(crate) type ProposeResult = Result<Bytes, ProposeError>;

/// Result of one attempt to have the leader handle a request; by default one with some proposals, which ends with the
/// outcome of each.
#[derive(Debug)]
pub enum Attempt<T = Vec<ProposeResult>> {
    /// The attempt has a result, so no further one follows.
    Ended(T),
    /// Nothing was done; the reason is reported if the deadline passes.
    Retry(String),
}

/// An attempt in progress; `Err` if this side cannot send proposals.
pub type Attempting<'a> = BoxFuture<'a, Result<Attempt, Down>>;

/// A sender of proposals to the leader: a node or an external client.
pub trait Proposer: Sync {
    /// Limits that count the proposals of this sender.
    fn limits(&self) -> &ProposalLimits;

    /// Client for which this sender acts; `None` if the sender proposes for itself.
    fn client(&self) -> Option<Arc<Principal>> {
        None
    }

    /// Records that this sender holds something that ends unless it is renewed within `ttl`. Only a client needs to know.
    fn note_lease(&self, _ttl: Duration) {}

    /// Attempts some proposals once. Those that reach the log are adjacent there.
    fn attempt<'a>(&'a self, proposals: &'a [Proposal], deadline: Instant) -> Attempting<'a>;
}

impl dyn Proposer + '_ {
    /// Submits a command of the application and returns the response.
    ///
    /// # Errors
    /// [`ProposeError`], which says whether the command may have been applied.
    pub async fn propose<S: StateMachine>(
        &self,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<S::Response, ProposeError> {
        let proposal = Proposal::of::<S>(&command, options.id)?;
        drop(command);
        let reply = submit(self, proposal, options.deadline).await?;
        response(&reply, options.id)
    }

    /// Submits several commands of the application and returns the outcome of each.
    pub async fn propose_many<S: StateMachine>(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        within: Duration,
    ) -> Vec<Result<S::Response, ProposeError>> {
        let proposals = commands
            .into_iter()
            .map(|command| Proposal::of::<S>(&command, None));
        let outcomes = submit_many(self, proposals.collect(), within).await;
        let outcomes = outcomes.into_iter();
        outcomes.map(|outcome| response(&outcome?, None)).collect()
    }

    /// Submits a command of the system state and returns the response.
    pub fn submit_system<'a>(
        &'a self,
        command: &'a SystemCommand,
        within: Duration,
    ) -> BoxFuture<'a, Result<SystemResponse, ProposeError>> {
        async move {
            let proposal = Proposal::of_system(command)?;
            let reply = submit(self, proposal, within).await?;
            system_response(&reply)
        }
        .boxed()
    }
}

/// Submits a proposal and returns its outcome.
///
/// Boxed, because otherwise the callers' futures would take thousands of bytes and nest too deep for the compiler.
pub(crate) fn submit(
    proposer: &dyn Proposer,
    proposal: Proposal,
    within: Duration,
) -> BoxFuture<'_, ProposeResult> {
    async move {
        submit_counted(proposer, proposal, Instant::now() + within, within)
            .await
            .0
    }
    .boxed()
}

/// Like [`submit`]. Also returns whether an attempt before the last one may have applied the proposal.
pub(crate) async fn submit_counted(
    proposer: &dyn Proposer,
    proposal: Proposal,
    deadline: Instant,
    within: Duration,
) -> (ProposeResult, bool) {
    let proposal = match proposer.client() {
        Some(client) => proposal.of_client(&client),
        None => proposal,
    };
    let (outcomes, is_repeated) = submit_group(proposer, &[proposal], deadline, within).await;
    let outcome = outcomes.into_iter().next().unwrap_or_else(|| Err(lost()));
    (outcome, is_repeated)
}

pub(crate) fn lost() -> ProposeError {
    ProposeError::Unknown {
        cause: "the outcome was lost".into(),
    }
}

/// Submits several proposals in order and returns the outcome of each.
///
/// Groups that fit into one message are sent one after the other: if several were in flight, a change of leader
/// could write a later group before an earlier one. The first group that fails ends the submission.
pub(crate) fn submit_many(
    proposer: &dyn Proposer,
    proposals: Vec<Result<Proposal, ProposeError>>,
    within: Duration,
) -> BoxFuture<'_, Vec<ProposeResult>> {
    async move {
        let deadline = Instant::now() + within;
        let client = proposer.client();
        let mut outcomes: Vec<Option<ProposeResult>> = Vec::with_capacity(proposals.len());
        let mut sound = Vec::with_capacity(proposals.len());
        for proposal in proposals {
            match proposal {
                Ok(proposal) => {
                    outcomes.push(None);
                    sound.push(match &client {
                        Some(client) => proposal.of_client(client),
                        None => proposal,
                    });
                }
                Err(error) => outcomes.push(Some(Err(error))),
            }
        }
        let mut done = Vec::with_capacity(sound.len());
        let mut rest = sound.as_slice();
        while !rest.is_empty() {
            let (group, behind) = rest.split_at_checked(fitting(rest)).unwrap_or((rest, &[]));
            rest = behind;
            let (outcome, _) = submit_group(proposer, group, deadline, within).await;
            let failed = outcome.iter().find_map(|outcome| match outcome {
                Err(error) if !matches!(error, ProposeError::Refused(_)) => Some(error.to_string()),
                _ => None,
            });
            done.extend(outcome);
            if let Some(cause) = failed {
                let cause = format!("an earlier proposal was not done: {cause}");
                let not_done = || {
                    Err(ProposeError::NoLeader {
                        waited: within,
                        cause: cause.clone(),
                    })
                };
                done.extend(rest.iter().map(|_| not_done()));
                rest = &[];
            }
        }
        let mut done = done.into_iter();
        let whole = outcomes
            .into_iter()
            .map(|outcome| outcome.unwrap_or_else(|| done.next().unwrap_or_else(|| Err(lost()))));
        whole.collect()
    }
    .boxed()
}

/// Number of `proposals` that fit into one message; at least one.
fn fitting(proposals: &[Proposal]) -> usize {
    let mut bytes = 0_usize;
    let fits = proposals
        .iter()
        .take(ProposeMany::MAX_PROPOSALS)
        .take_while(|proposal| {
            bytes = bytes.saturating_add(proposal.body.len() + PROPOSAL_OVERHEAD_BYTES);
            bytes <= BATCH_BYTES
        });
    fits.count().max(1)
}

/// Submits proposals that fit into one message, and returns the outcome of each. Also returns whether an attempt with an
/// unknown outcome was repeated.
async fn submit_group(
    proposer: &dyn Proposer,
    group: &[Proposal],
    deadline: Instant,
    within: Duration,
) -> (Vec<ProposeResult>, bool) {
    let all = |error: ProposeError| vec![Err(error); group.len()];
    let Some(_permits) = Proposal::admit(group, proposer.limits()) else {
        return (all(ProposeError::Overloaded), false);
    };
    let mut attempts = Attempts::new(group.iter().all(Proposal::can_repeat));
    loop {
        match proposer.attempt(group, deadline).await {
            Err(down) => return (all(attempts.down(down.into())), attempts.tried),
            Ok(attempt) => {
                if let Some(outcomes) = attempts.settle(attempt) {
                    return (outcomes, attempts.tried);
                }
            }
        }
        if !may_retry(deadline).await {
            let is_repeated = attempts.tried;
            return (all(attempts.expired(within)), is_repeated);
        }
    }
}

/// Time to wait for the answer of a leader that has been replaced.
///
/// A live leader learns of its successor at the same time and answers within a round trip. A dead leader must not
/// delay its callers. A longer time leaves fewer outcomes unknown on slow networks, but delays each caller of a
/// dead leader by as much.
pub const SUPERSEDED_GRACE: Duration = Duration::from_millis(50);

/// Result of `call`, or `None` if `replaced` completes first.
pub async fn unless_replaced<T>(
    call: impl Future<Output = T>,
    replaced: impl Future<Output = ()>,
) -> Option<T> {
    match select(pin!(call), pin!(replaced)).await {
        Either::Left((response, _)) => Some(response),
        Either::Right(_) => None,
    }
}

/// Result of an attempt with `count` proposals whose leader was replaced before it answered.
pub(crate) fn replaced(leader: NodeId, count: usize) -> Attempt {
    let cause = leader_replaced(leader);
    Attempt::Ended(vec![Err(ProposeError::Unknown { cause }); count])
}

impl Attempt {
    /// Converts the responses of node `leader` to `count` proposals into the result of the attempt.
    pub fn answered(
        leader: NodeId,
        count: usize,
        responses: Result<Vec<ProposeResponse>, CallError>,
    ) -> Self {
        let responses = match responses {
            Ok(responses) => responses,
            Err(error @ CallError::Revoked { .. }) => {
                let refusal = Refusal::new(error.code(), error.to_string());
                return Self::Ended(vec![Err(ProposeError::Refused(refusal)); count]);
            }
            Err(error) if error.outcome() == Outcome::NotDone => return Self::Retry(error.to_string()),
            Err(error) => {
                let cause = error.to_string();
                return Self::Ended(vec![Err(ProposeError::Unknown { cause }); count]);
            }
        };
        let none_done = ProposeResponse::none_done(&responses);
        match responses.first() {
            Some(ProposeResponse::NotLeader { leader: hint }) if none_done => {
                Self::Retry(not_leader(leader, *hint))
            }
            Some(ProposeResponse::Stopped { cause }) if none_done => Self::Retry(cause.clone()),
            _ => Self::Ended(
                responses
                    .into_iter()
                    .map(|response| outcome(leader, response))
                    .collect(),
            ),
        }
    }
}

fn outcome(leader: NodeId, response: ProposeResponse) -> ProposeResult {
    match response {
        ProposeResponse::Done { reply } => Ok(reply),
        ProposeResponse::NotLeader { .. } => Err(ProposeError::NoLeader {
            waited: Duration::ZERO,
            cause: format!("node {leader} lost leadership"),
        }),
        ProposeResponse::Overloaded => Err(ProposeError::Overloaded),
        ProposeResponse::Refused(refusal) => Err(ProposeError::Refused(refusal)),
        ProposeResponse::Held { ticket } => Err(ProposeError::Unknown {
            cause: format!("the command was applied, but its reply was not fetched (ticket {ticket})"),
        }),
        ProposeResponse::Unknown { cause } => Err(ProposeError::Unknown { cause }),
        ProposeResponse::Stopped { cause } => Err(ProposeError::Stopped { cause }),
    }
}

/// State of the attempts made so far.
#[derive(Debug)]
struct Attempts {
    /// True if the proposals can be repeated even though they may have been applied.
    can_repeat: bool,
    /// True if an attempt may have been applied, so that the outcome can no longer be "not done".
    tried: bool,
    cause: String,
}

impl Attempts {
    const fn new(can_repeat: bool) -> Self {
        Self {
            can_repeat,
            tried: false,
            cause: String::new(),
        }
    }

    /// Records an attempt. Returns the outcomes, or `None` to try again.
    fn settle(&mut self, attempt: Attempt) -> Option<Vec<ProposeResult>> {
        let outcomes = match attempt {
            Attempt::Ended(outcomes) => outcomes,
            Attempt::Retry(reason) => {
                self.cause = reason;
                return None;
            }
        };
        // A proposal that can be repeated is submitted by itself.
        match outcomes.as_slice() {
            [Err(ProposeError::Unknown { cause })] if self.can_repeat => {
                self.tried = true;
                self.cause.clone_from(cause);
            }
            // Other errors mean that this attempt did nothing; an earlier one may have been applied.
            [Err(error)] if self.tried => {
                self.cause = error.to_string();
            }
            _ => return Some(outcomes),
        }
        None
    }

    /// Outcome if this side cannot continue.
    fn down(&self, error: ProposeError) -> ProposeError {
        if self.tried {
            ProposeError::Unknown {
                cause: error.to_string(),
            }
        } else {
            error
        }
    }

    /// Outcome after the deadline.
    fn expired(self, waited: Duration) -> ProposeError {
        let cause = self.cause;
        if self.tried {
            ProposeError::Unknown { cause }
        } else {
            ProposeError::NoLeader { waited, cause }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn unknown() -> Attempt {
        Attempt::Ended(vec![Err(ProposeError::Unknown { cause: "lost".into() })])
    }

    fn overloaded() -> Attempt {
        Attempt::Ended(vec![Err(ProposeError::Overloaded)])
    }

    #[test]
    fn only_what_can_be_repeated_is_tried_again_after_an_unknown_outcome() {
        let mut once = Attempts::new(false);
        assert!(once.settle(Attempt::Retry("elsewhere".into())).is_none());
        assert_matches!(
            once.settle(unknown()).as_deref(),
            Some([Err(ProposeError::Unknown { .. })])
        );

        let mut session = Attempts::new(true);
        assert!(session.settle(unknown()).is_none());
        assert!(session.settle(overloaded()).is_none());
        assert!(session.settle(Attempt::Retry("elsewhere".into())).is_none());
        assert_eq!(session.expired(Duration::ZERO).outcome(), Outcome::Unknown);
    }

    #[test]
    fn what_was_never_tried_is_not_done() {
        let mut attempts = Attempts::new(true);
        let refused = attempts.settle(overloaded());
        assert_matches!(refused.as_deref(), Some([Err(ProposeError::Overloaded)]));
        assert_eq!(
            attempts.down(Down::Stopped(String::new()).into()).outcome(),
            Outcome::NotDone
        );
        assert_eq!(attempts.expired(Duration::ZERO).outcome(), Outcome::NotDone);
    }
}
