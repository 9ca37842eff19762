//! Handlers for clients: proposals, which followers forward too, and the search for the leader.

use std::{mem, sync::Arc};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_kv::Refusal;
use rivven_raft_client::submit::Proposal;
use rivven_raft_client::{
    command::{ClientCommand, Namespace},
    limits::ProposalLimits,
    system::{Needs, SessionTag, SystemCommand},
    wire::{ProposeMany, ProposeResponse, WireHistory, WireMembers, WireProposal},
};
use rivven_transport_rpc::{
    Caller, Rejection,
    identity::{Rights, Role},
};
use rivven_types::codes;
use tokio::time::Instant;

use super::observer::Observer;
use crate::{
    node::{Inner, clients::departure::SHUTTING_DOWN, cut_off::without_leader, propose::Refusals},
    runtime::scope::entropy,
    service::{reject::malformed, relay},
    state::erased::MachineType,
};

/// Part that the caller expects of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    /// The node answers only if it leads.
    Leader,
    /// The node passes on what needs the leader.
    Relay,
}

/// Proposes commands of other nodes and of clients. Returns a response for each. The limits are checked here too,
/// because the sender may run another release.
pub(super) async fn propose_many(
    node: Arc<Inner>,
    caller: Caller,
    proposals: Vec<WireProposal>,
    via: Via,
) -> Result<Vec<ProposeResponse>, Rejection> {
    let rights = &caller.rights;
    if proposals.len() > ProposeMany::MAX_PROPOSALS {
        return Err(malformed(format!(
            "{} proposals, the limit is {}",
            proposals.len(),
            ProposeMany::MAX_PROPOSALS
        )));
    }
    if let Some(refused) = node.abandoned.response_to(caller.role) {
        return Ok(vec![refused; proposals.len()]);
    }
    let Some(_running) = node.departure.begin_request() else {
        let cause = SHUTTING_DOWN.to_owned();
        return Ok(vec![ProposeResponse::Stopped { cause }; proposals.len()]);
    };
    let observer = Observer::of(node.driver.observer.get(), &caller);
    let mut accepted: Vec<_> = proposals
        .iter()
        .map(|proposal| unchecked(&node, proposal))
        .collect();
    let load = match node.admit_proposals(rights, &accepted, caller.deadline).await {
        Ok(load) => load,
        Err(response) => return Ok(vec![response; proposals.len()]),
    };
    let Some(_admitted) = Proposal::admit(&accepted, &node.proposal_limits) else {
        return Ok(vec![ProposeResponse::Overloaded; proposals.len()]);
    };
    let unanswered = observer
        .as_ref()
        .and_then(|observer| observer.remember(&proposals));
    let refusals = check_all(&node, &caller, proposals, &mut accepted, observer.as_ref());
    let mut all = match via {
        Via::Leader => {
            node.propose_here(caller.peer.node, &accepted, caller.deadline)
                .await
        }
        Via::Relay => relay::propose(&node, &accepted, caller.deadline).boxed().await,
    };
    node.charge_replies(rights, &all);
    let mut room = ProposeMany::MAX_REPLY_BYTES;
    for response in &mut all {
        fit(&node, rights, &mut room, response);
    }
    refusals.merge_into(&mut all);
    if let Some(load) = load.filter(|_| ProposeResponse::none_done(&all)) {
        load.refund();
    }
    if let Some(unanswered) = unanswered {
        unanswered.answered(&all);
    }
    Ok(all)
}

/// `proposal` as the limits count it. Its requirements are known only after its [`check`].
fn unchecked(node: &Inner, proposal: &WireProposal) -> Proposal {
    Proposal {
        namespace: proposal.namespace,
        body: proposal.body.clone(),
        needs: Needs::Nothing,
        is_urgent: false,
        is_renewal: is_renewal(node.shared.machine_type(), proposal),
    }
}

/// Leaves the allowed `proposals` in `unchecked`, with their requirements and the name of their client. Returns the
/// refusals of the others.
fn check_all(
    node: &Inner,
    caller: &Caller,
    proposals: Vec<WireProposal>,
    unchecked: &mut Vec<Proposal>,
    observer: Option<&Observer>,
) -> Refusals {
    let mut refusals = Refusals::default();
    let client = node.sender(&caller.rights);
    let check_one = |(unchecked, (position, proposal)): (Proposal, (usize, WireProposal))| match check(
        node.shared.machine_type(),
        caller.role,
        &caller.rights,
        &proposal,
    ) {
        Ok(needs) => {
            let proposal = Proposal { needs, ..unchecked };
            Some(match &client {
                Some(client) => proposal.of_client(client),
                None => proposal,
            })
        }
        Err(refusal) => {
            if let Some(observer) = observer {
                observer.refused(&proposal, &refusal);
            }
            refusals.add(position, ProposeResponse::Refused(refusal));
            None
        }
    };
    let pairs = mem::take(unchecked)
        .into_iter()
        .zip(proposals.into_iter().enumerate());
    *unchecked = pairs.filter_map(check_one).collect();
    refusals
}

/// Caches a reply that does not fit into the message, until the caller fetches it.
fn fit(node: &Inner, rights: &Rights, room: &mut usize, response: &mut ProposeResponse) {
    let ProposeResponse::Done { reply } = response else {
        return;
    };
    if let Some(left) = room.checked_sub(reply.len()) {
        *room = left;
        return;
    }
    let client = rights.sender().map(|client| client.name.clone());
    let ticket = node
        .reply_cache()
        .put(client, mem::take(reply), entropy(), Instant::now());
    *response = ProposeResponse::Held { ticket };
}

/// Returns a cached reply.
pub(super) async fn held_reply(
    node: Arc<Inner>,
    _caller: Caller,
    ticket: u64,
) -> Result<Option<Bytes>, Rejection> {
    Ok(node.reply_cache().take(ticket, Instant::now()))
}

/// Whether `proposal` counts as a renewal. Decodes only small commands, because the sender has not been
/// admitted yet.
fn is_renewal(machine_type: MachineType, proposal: &WireProposal) -> bool {
    let (namespace, body) = match Namespace::of(proposal.namespace) {
        Some(Namespace::Client) => match ClientCommand::decode(&proposal.body) {
            Some(command) => (Namespace::of(command.namespace), command.body),
            None => return false,
        },
        namespace => (namespace, proposal.body.clone()),
    };
    let renews = |command: &[u8]| {
        command.len() <= ProposalLimits::MAX_RENEWAL_BYTES && (machine_type.is_renewal)(command)
    };
    match namespace {
        Some(Namespace::Application) => renews(&body),
        Some(Namespace::Session) => SessionTag::decode(&body).is_some_and(|(_, command)| renews(&command)),
        Some(Namespace::System) => {
            body.len() <= ProposalLimits::MAX_RENEWAL_BYTES
                && SystemCommand::from_proposal(&body).is_ok_and(|command| command.is_renewal())
        }
        Some(Namespace::Client) | None => false,
    }
}

/// Validates a proposal like the node that it came from, and returns its requirements.
fn check(
    machine_type: MachineType,
    role: Option<Role>,
    rights: &Rights,
    proposal: &WireProposal,
) -> Result<Needs, Refusal> {
    let malformed = |error: &dyn std::fmt::Display| Refusal::new(codes::MALFORMED_REQUEST, error.to_string());
    let body = match Namespace::of(proposal.namespace) {
        // Members name the client that has called them. A client itself is named by its certificate.
        Some(Namespace::Client) if role == Some(Role::Node) => {
            let command = ClientCommand::decode(&proposal.body);
            let command = command.ok_or_else(|| malformed(&"the name of the client is missing"))?;
            let namespace = command.namespace;
            let body = command.body;
            return check(machine_type, role, rights, &WireProposal { namespace, body });
        }
        Some(Namespace::System) => {
            let command = SystemCommand::from_proposal(&proposal.body).map_err(|error| malformed(&error))?;
            command.check_from(role)?;
            return Ok(Needs::of_system(&command));
        }
        Some(Namespace::Application) => proposal.body.clone(),
        Some(Namespace::Session) => {
            let tagged = SessionTag::decode(&proposal.body);
            let (_, command) = tagged.ok_or_else(|| malformed(&"the proposal is too short for a session"))?;
            command
        }
        Some(Namespace::Client) | None => {
            let namespace = proposal.namespace;
            let message = format!("peers cannot propose commands of namespace {namespace}");
            return Err(Refusal::new(codes::UNKNOWN_NAMESPACE, message));
        }
    };
    (machine_type.check)(role, rights.keys(), &body)
}

/// Returns the members and the leader that this node knows.
pub(super) async fn members(node: Arc<Inner>, _caller: Caller, (): ()) -> Result<WireMembers, Rejection> {
    if let Some(rejection) = node.abandoned.rejection() {
        return Err(rejection);
    }
    let abandoned = node.abandoned.cause();
    let numbers = node.shared.numbers();
    let has_named_sessions = numbers.rivven_level >= SystemCommand::NAMED_SESSIONS_LEVEL;
    let history = WireHistory {
        refoundings: numbers.refoundings,
        is_abandoned: abandoned.is_some(),
    };
    let leader = node.source.confirmed_leader().ok().flatten();
    let leader = leader.filter(|_| !history.is_abandoned);
    Ok(WireMembers {
        leader,
        nodes: node.source.addresses(),
        cause: abandoned.or_else(|| leader.is_none().then(|| without_leader(&node.status())).flatten()),
        history: Some(history),
        log_time_ms: has_named_sessions.then_some(numbers.log_time_ms),
    })
}
