//! Proposals of a node: forwarded to the leader, which checks them and passes their commands to the core.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use rivven_kv::Refusal;
use rivven_raft_client::{
    FinalizeError, ProposeError, StateMachine,
    command::LogCommand,
    error::leader_replaced,
    limits::ProposalLimits,
    system::{Needs, SystemCommand},
    wire::ProposeResponse,
};
use rivven_raft_client::{
    ProposeOptions,
    submit::{Attempt, Attempting, Proposal, Proposer, SUPERSEDED_GRACE},
};
use rivven_transport_rpc::{
    CallError,
    identity::{Principal, Rights},
};
use rivven_types::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::{
    RaftNode,
    core::{CoreHandle, leader_lease::await_renewal},
    node::{
        Handle, Inner,
        features::{MemberLevels, check_members},
        outcomes::End,
    },
};

/// Time that a proposal waits for the node's status after the core has ended, to report the reason. Usually one
/// turn of a task.
const CORE_END_GRACE: Duration = Duration::from_secs(1);

/// Reasons why a proposed command has no response. The core may have written its entry, so the outcome is unknown.
const CORE_ENDED: &str = "the node stopped before a quorum had stored the command";
const DEADLINE_PASSED: &str = "the deadline passed before a quorum had stored the command";

/// Responses to the proposals of a message that are not passed on, each with the position of its proposal.
#[derive(Default)]
pub(crate) struct Refusals(Vec<(usize, ProposeResponse)>);

impl Refusals {
    /// Adds the response to the proposal at `position`, which is behind all earlier ones.
    pub(crate) fn add(&mut self, position: usize, response: ProposeResponse) {
        self.0.push((position, response));
    }

    /// Inserts these responses into those to all other proposals.
    pub(crate) fn merge_into(self, responses: &mut Vec<ProposeResponse>) {
        for (position, response) in self.0 {
            responses.insert(position.min(responses.len()), response);
        }
    }
}

impl<S: StateMachine> RaftNode<S> {
    /// Applies `command` on every node and returns the response.
    ///
    /// On return the command is durable on a quorum and applied on the leader. Proposals can be made on any node,
    /// which forwards them to the leader.
    ///
    /// # Errors
    /// [`ProposeError::outcome`] says whether the command may have been applied.
    pub async fn propose(&self, command: S::Command) -> Result<S::Response, ProposeError> {
        self.propose_with(command, ProposeOptions::default()).await
    }

    /// Like [`Self::propose`], with options.
    ///
    /// Cancel safety: if the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// Like [`Self::propose`].
    pub async fn propose_with(
        &self,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<S::Response, ProposeError> {
        <dyn Proposer>::propose::<S>(&self.handle, command, options).await
    }

    /// Applies `commands` in order and returns the outcome of each, in the same order.
    ///
    /// The commands are sent and written together, which costs far less than single proposals. They are not a
    /// transaction: commands of other callers may come between them, and a change of leader may leave only the
    /// first ones applied. After a command that fails, the following ones are not applied either.
    ///
    /// Cancel safety: if the future is dropped, the outcomes are unknown.
    ///
    /// # Errors
    /// Each outcome is like that of [`Self::propose`]. A refused command does not prevent the others from being
    /// applied.
    pub async fn propose_many(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        within: Duration,
    ) -> Vec<Result<S::Response, ProposeError>> {
        <dyn Proposer>::propose_many::<S>(&self.handle, commands, within).await
    }
}

impl Proposer for Handle {
    fn limits(&self) -> &ProposalLimits {
        &self.owner.inner().proposal_limits
    }

    fn client(&self) -> Option<Arc<Principal>> {
        self.owner.inner().sender(&self.rights)
    }

    fn attempt<'a>(&'a self, proposals: &'a [Proposal], deadline: Instant) -> Attempting<'a> {
        self.owner.inner().attempt_with(&self.rights, proposals, deadline)
    }
}

/// Proposals of the node's own tasks.
impl Proposer for Inner {
    fn limits(&self) -> &ProposalLimits {
        &self.proposal_limits
    }

    fn client(&self) -> Option<Arc<Principal>> {
        None
    }

    fn attempt<'a>(&'a self, proposals: &'a [Proposal], deadline: Instant) -> Attempting<'a> {
        async move { self.attempt_with(&Rights::MEMBER, proposals, deadline).await }.boxed()
    }
}

impl Inner {
    /// Offers `proposals` of a caller with `rights` to the leader, once.
    fn attempt_with<'a>(
        &'a self,
        rights: &'a Rights,
        proposals: &'a [Proposal],
        deadline: Instant,
    ) -> Attempting<'a> {
        async move {
            let count = proposals.len();
            if let Some(refused) = self.abandoned.refusal() {
                return Ok(Attempt::answered(self.node_id, count, Ok(vec![refused; count])));
            }
            let Some(leader) = self.leader()? else {
                let cause = self.no_quorum().unwrap_or_else(|| "no leader is known".into());
                return Ok(Attempt::Retry(cause));
            };
            let load = match self.admit_proposals(rights, proposals, deadline).await {
                Ok(load) => load,
                Err(response) => return Ok(Attempt::answered(leader, count, Ok(vec![response; count]))),
            };
            let responses = self.propose_at(leader, proposals, deadline).await;
            Ok(match Attempt::answered(leader, count, responses) {
                Attempt::Retry(cause) => {
                    if let Some(load) = load {
                        load.refund();
                    }
                    Attempt::Retry(self.no_quorum().unwrap_or(cause))
                }
                ended => ended,
            })
        }
        .boxed()
    }

    /// Has `leader` propose commands, which may be this node. Returns the response to each.
    pub(crate) async fn propose_at(
        &self,
        leader: NodeId,
        proposals: &[Proposal],
        deadline: Instant,
    ) -> Result<Vec<ProposeResponse>, CallError> {
        if leader == self.node_id {
            let written = timeout_at(deadline, self.propose_here(leader, proposals, deadline)).await;
            return Ok(written.unwrap_or_else(|_late| vec![unknown(DEADLINE_PASSED); proposals.len()]));
        }
        if let Err(cause) = self.reach(leader).await {
            return Ok(vec![ProposeResponse::Stopped { cause }; proposals.len()]);
        }
        let request = self.writes.begin(self.source.term());
        let call = self
            .forwarder
            .forward(leader, proposals, deadline, self.replaced(leader));
        let replaced = || Ok(vec![unknown(leader_replaced(leader)); proposals.len()]);
        let responses = call.await.unwrap_or_else(replaced);
        request.end(match &responses {
            Ok(responses) => end_of(responses),
            Err(CallError::MaybeExecuted { .. }) => End::Interrupted,
            Err(_) => End::Unanswered,
        });
        responses
    }

    /// Completes when an answer of `leader` is no longer worth waiting for: [`SUPERSEDED_GRACE`] and some round trips
    /// after its replacement. A replaced leader may still answer, because it can lose leadership without losing its
    /// connection.
    pub(crate) async fn replaced(&self, leader: NodeId) {
        self.source.superseded(leader).await;
        tokio::time::sleep(self.transport.answer_timeout(leader, SUPERSEDED_GRACE)).await;
    }

    /// Proposes the commands of `sender` as the leader, and returns the response to each. Those that reach the log are
    /// adjacent there, in this order.
    ///
    /// The caller drops the future at `deadline`. The transport does so with one timer for all calls of a connection.
    pub(crate) async fn propose_here(
        &self,
        sender: NodeId,
        proposals: &[Proposal],
        deadline: Instant,
    ) -> Vec<ProposeResponse> {
        let raft = match self.raft() {
            Ok(raft) => raft,
            Err(down) => return vec![down.into(); proposals.len()],
        };
        let request = self.writes.begin(self.source.term());
        let mut admitted = None;
        if let Some(bulk) = Proposal::bulk(proposals) {
            let latency = self.write_latency(&raft);
            let Some(permit) = Box::pin(bulk.admit(&raft.pacing.flow, sender, latency, deadline)).await
            else {
                request.end(End::Refused);
                let stopped = self.no_quorum().map(|cause| ProposeResponse::Stopped { cause });
                return vec![stopped.unwrap_or(ProposeResponse::Overloaded); proposals.len()];
            };
            admitted = Some(raft.pacing.track(permit));
        }
        let (responses, last) = self.write(&raft, proposals, deadline).await;
        if let Some(admitted) = &mut admitted {
            admitted.index = last;
        }
        request.end(end_of(&responses));
        responses
    }

    /// Time that an entry may need without a queue. Disks with slow syncs still store large batches.
    fn write_latency(&self, raft: &CoreHandle) -> Duration {
        let followers = raft.pacing.followers().into_iter();
        let round_trips = followers.filter_map(|node| Some(self.transport.link(node)?.round_trip));
        round_trips.max().unwrap_or_default() * 2 + self.write_metrics.wait_for_disk()
    }

    /// Passes the commands of `proposals` to the core. Returns the responses, and the index of the last applied entry.
    async fn write(
        &self,
        raft: &CoreHandle,
        proposals: &[Proposal],
        deadline: Instant,
    ) -> (Vec<ProposeResponse>, Option<u64>) {
        if self.is_below_base_level()
            && let Err(response) = Box::pin(self.write_base_level(raft, deadline)).await
        {
            return (vec![response; proposals.len()], None);
        }
        let mut refusals = Refusals::default();
        let mut commands = Vec::with_capacity(proposals.len());
        let levels = self.ask_levels_for(proposals).await;
        for (position, proposal) in proposals.iter().enumerate() {
            match self.command(proposal, &levels).await {
                Ok(command) => commands.push(command),
                Err(refused) => refusals.add(position, refused),
            }
        }
        await_renewal(&self.source, self.timing.lease(), deadline).await;
        let count = commands.len();
        let proposed = Instant::now();
        let mut written = raft.rounds.write(commands).await.unwrap_or_default();
        // The entries are written together, so the time of the last one stands for all.
        if let Some(last) = written.last {
            self.write_metrics.answered(last, proposed);
        }
        if written.responses.len() < count {
            written.responses.resize(count, unknown(CORE_ENDED));
            Box::pin(self.until_down(deadline)).await;
        }
        refusals.merge_into(&mut written.responses);
        (written.responses, written.last)
    }

    /// Waits up to [`CORE_END_GRACE`] until the status shows why the core has ended. The callers box this future,
    /// to keep those of ordinary proposals small.
    async fn until_down(&self, deadline: Instant) {
        let until = deadline.min(Instant::now() + CORE_END_GRACE);
        let _ = timeout_at(until, self.source.until_down()).await;
    }

    /// Asks the members for their feature levels if one of `proposals` finalises a level; once for all proposals.
    /// Empty if this node does not lead.
    async fn ask_levels_for(&self, proposals: &[Proposal]) -> Vec<MemberLevels> {
        if !proposals.iter().any(Proposal::finalizes) || self.leader().ok().flatten() != Some(self.node_id) {
            return Vec::new();
        }
        Box::pin(self.ask_levels()).await
    }

    /// Log command for a proposal, after checking that every member understands it.
    async fn command(
        &self,
        proposal: &Proposal,
        levels: &[MemberLevels],
    ) -> Result<LogCommand, ProposeResponse> {
        let mut body = proposal.body.clone();
        match &proposal.needs {
            Needs::Nothing => {}
            Needs::Finalized(feature, level) => {
                // Levels only rise, so a finalised level is still valid when the entry is applied.
                let read = self
                    .shared
                    .read_system(|system| system.features.check(Some((*feature, *level))));
                read.await.map_err(ProposeResponse::Refused)?;
            }
            Needs::Supported(..) if levels.is_empty() => {
                let leader = self.leader().ok().flatten();
                return Err(ProposeResponse::NotLeader { leader });
            }
            Needs::Supported(feature, level) => {
                let refuse = |error: FinalizeError| Refusal::new(error.code(), error.to_string());
                check_members(levels, feature, *level)
                    .map_err(|error| ProposeResponse::Refused(refuse(error)))?;
                let command = SystemCommand::Finalize {
                    feature: feature.clone(),
                    level: *level,
                    checked: true,
                };
                body = command.to_log().map_err(unknown)?.body;
            }
        }
        Ok(LogCommand {
            namespace: proposal.namespace,
            body,
        })
    }
}

/// End of the proposals of one message, for the outcomes of this node.
fn end_of(responses: &[ProposeResponse]) -> End {
    let end = |response: &ProposeResponse| match response {
        ProposeResponse::Done { .. } => Some(End::Answered),
        ProposeResponse::Overloaded => Some(End::Refused),
        _ => None,
    };
    responses.iter().find_map(end).unwrap_or(End::Unanswered)
}

/// Response to a proposal that may have been applied.
fn unknown(cause: impl ToString) -> ProposeResponse {
    ProposeResponse::Unknown {
        cause: cause.to_string(),
    }
}
