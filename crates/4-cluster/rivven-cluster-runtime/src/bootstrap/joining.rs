//! Asks the cluster to admit this node, and announces it to the other members.

use std::{sync::Arc, time::Duration};

use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_partition::NodeStatus;
use rivven_raft::{
    RaftNode,
    internal::ask_in_turn,
    membership::{JoinAs, JoinRequest, MemberError, MemberRefusal, ask_to_join},
};
use rivven_types::{NodeId, internal::Backoff};
use tokio::time::sleep;

use crate::{
    ProblemKind,
    catalogue::problems::Problems,
    context::{Context, OBSERVE_INTERVAL},
    founding::Founding,
    status::Stage,
};

/// Initial and maximum delay between announcement attempts; doubles with each attempt.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Interval at which a known node checks whether its announced data has changed.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Refusals of an announcement that have a problem code of their own.
const REFUSALS: [ProblemKind; 5] = [
    ProblemKind::InstanceDiffers,
    ProblemKind::InstanceFenced,
    ProblemKind::MemberRemoved,
    ProblemKind::ReleaseTooOld,
    ProblemKind::TooManyMembers,
];

/// Asks the contacts to admit this node, which has an empty disk. Returns the founding of the cluster once it is
/// admitted. `found` is the number of nodes among which the contacts were chosen.
pub(crate) async fn join(
    context: &Context,
    mut contacts: Vec<(NodeId, Founding)>,
    found: usize,
) -> Option<Arc<Founding>> {
    while let Some((_, founding)) = contacts.first().cloned() {
        // Two clusters are never asked at once, because both might admit the node.
        let same = contacts.extract_if(.., |(_, other)| *other == founding);
        let same = same.map(|(contact, _)| contact).collect();
        let request = request(context).await;
        let ask = |contact| {
            context.wait_to_join(contact, "it has not answered yet");
            ask_to_join(&context.transport, contact, request.clone())
        };
        let (contact, asked) = tokio::select! {
            biased;
            answer = ask_in_turn(same, ask) => answer?,
            () = further_node_found(context, found) => return None,
        };
        note(&context.problems, asked.as_ref().err());
        if let Err(error) = asked {
            context.wait_to_join(contact, &error);
            continue;
        }
        match Arc::clone(&context.founders).joined(founding).await {
            Ok(()) => {
                tracing::info!(node_id = context.local.node, contact, "admitted to the cluster");
                return context.founders.accepted();
            }
            Err(rejection) => context.wait_to_join(contact, &rejection.message),
        }
    }
    None
}

/// Completes when a further node has answered, which the next attempt can ask too. The first contact may be cut off from
/// the leader.
async fn further_node_found(context: &Context, known: usize) {
    loop {
        sleep(LOOK_INTERVAL).await;
        if context.resolver.found().len() > known {
            return;
        }
    }
}

/// Announces this node to the group until it is a member, and again when the announced data changes. Never returns.
///
/// Also makes members of founders beyond the voter target, and of admitted nodes that restarted before the change
/// was committed.
///
/// A drained follower has the leadership priority 0, so that a leader with a lower priority than the configured one does
/// not transfer leadership to it. So has a follower that is too far from a quorum.
pub async fn announce(context: &Context, published: &Published, raft: &RaftNode<ClusterState>) {
    let mut backoff = RETRY;
    let mut told = None;
    loop {
        let status = raft.status();
        let is_alone = status.learners.is_empty() && status.voters.iter().eq([&context.local.node]);
        context.founders.set_sole_member(is_alone);
        if context.known_quic_address().is_none() {
            sleep(OBSERVE_INTERVAL).await;
            continue;
        }
        let mut request = request(context).await;
        let is_far = context.problems.has(ProblemKind::LinkTooSlow);
        let own_status = published.own_node(&context.local, |node| node.status);
        let is_drained = own_status == Some(NodeStatus::Draining) && context.stage() == Stage::Up;
        // A leader chooses its successor itself, by the links. If all are slow or cut there is none, and leadership stays.
        if (is_far || is_drained) && status.leader != Some(request.node) {
            request.priority = 0;
        }
        let member = status.initialized;
        if member && told.as_ref() == Some(&request) {
            sleep(LOOK_INTERVAL).await;
            continue;
        }
        let said = if member {
            raft.announce(JoinAs::from(request.clone())).await
        } else {
            ask_any(context, &request).await
        };
        match said {
            Ok(()) => {
                note(&context.problems, None);
                told = member.then_some(request);
                backoff.reset();
            }
            Err(error) => {
                let node_id = context.local.node;
                tracing::debug!(node_id, %error, "not a member yet; trying again");
                note(&context.problems, Some(&error));
            }
        }
        sleep(backoff.advance()).await;
    }
}

/// Announcement of this node.
async fn request(context: &Context) -> JoinRequest {
    let local = &context.local;
    let config = &context.config;
    JoinRequest {
        node: local.node,
        instance: local.instance,
        addr: context.quic_address().await,
        zone: config.zone.clone().unwrap_or_default(),
        role: config.role,
        priority: config.members.priority,
    }
}

/// Asks all known nodes in turn to admit this one.
async fn ask_any(context: &Context, request: &JoinRequest) -> Result<(), MemberError> {
    let mut contacts = context.contacts();
    contacts.remove(&request.node);
    let ask = |contact| ask_to_join(&context.transport, contact, request.clone());
    let nobody = MemberError::NoLeader {
        waited: Duration::ZERO,
        cause: "no other node has been reached yet".into(),
    };
    ask_in_turn(contacts.into_iter().collect(), ask)
        .await
        .map_or(Err(nobody), |(_, answer)| answer)
}

/// Records or clears the problem that this node's announcement was refused.
fn note(problems: &Problems, refusal: Option<&MemberError>) {
    let refusal = match refusal {
        Some(MemberError::Refused(refusal)) => Some(refusal),
        Some(_) | None => None,
    };
    let known = |refusal: &MemberRefusal| REFUSALS.into_iter().find(|kind| kind.code() == refusal.code());
    let current = refusal.map(|refusal| known(refusal).unwrap_or(ProblemKind::NotLetIn));
    for kind in REFUSALS.into_iter().chain([ProblemKind::NotLetIn]) {
        let message = refusal.filter(|_| current == Some(kind));
        problems.note(kind, message.map(ToString::to_string));
    }
}
