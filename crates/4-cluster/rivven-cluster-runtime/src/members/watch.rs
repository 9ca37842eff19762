//! Keeps gossip and connections up to date with the membership, and reports conflicts with other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster_client::Refusal;
use rivven_cluster_metadata::published::Published;
use rivven_partition::NodeStatus;
use rivven_raft::RaftNode;
use rivven_swim::{MemberEvent, MemberState, MemberView};
use rivven_transport::{LocalIdentity, PeerStatus, Transport};
use rivven_types::{InstanceId, NodeId, PeerAddr, internal::Backoff};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until};

use super::{MAX_CALLING_MEMBERS, ring_meta::RingMeta};
use crate::{
    ProblemKind,
    bootstrap::introduce_to,
    context::Context,
    founding::{Starts, other_side::STOPPED_AFTER},
    raft_handle::RaftHandle,
};

/// Interval at which lost connections trigger gossip probes.
const TICK: Duration = Duration::from_millis(300);

/// Interval at which conflicts with other nodes are judged.
const CONFLICT_INTERVAL: Duration = Duration::from_secs(2);

/// Time after which a conflict about the node id counts as resolved. Gossip repeats it every minute while it lasts.
const CONFLICT_LIFE: Duration = Duration::from_secs(130);

/// Time after a start in which gossip may still report the process that had this id before.
const PREDECESSOR_LIFE: Duration = Duration::from_secs(30);

/// Intervals at which nodes compare their foundings. The first are short, because an old node that returns after a
/// recovery serves until it has met a recovered one.
const COMPARE_INTERVALS: Backoff = Backoff::new(Duration::from_millis(250), MAX_COMPARE_INTERVAL);

/// Longest of the [`COMPARE_INTERVALS`].
const MAX_COMPARE_INTERVAL: Duration = Duration::from_secs(10);

// A missed comparison must not let an old node serve again while the recovered cluster runs.
const _: () = assert!(3 * MAX_COMPARE_INTERVAL.as_millis() <= STOPPED_AFTER.as_millis());

/// Follows the registered nodes and the membership. Never returns.
pub async fn run(raft: &RaftHandle, context: &Context, published: &Published) {
    let mut dialled = BTreeMap::new();
    loop {
        follow_addresses(context, published, &mut dialled);
        let local = &context.local;
        let swim = &context.swim;
        let transport = &context.transport;
        let others = swim
            .members()
            .into_iter()
            .filter(|member| member.node != local.node);
        for member in others {
            if member.state == MemberState::Alive && transport.status(member.node) == PeerStatus::Down {
                // The connection was lost, so the member may have died.
                swim.hint(member.node);
            }
            // The id of a removed member can be used again with another disk.
            if raft.is_shut_out(member.node, member.instance) || is_displacing(transport, published, &member)
            {
                swim.forget(member.node, member.instance);
            }
        }
        context.pause(TICK).await;
    }
}

/// Whether gossip has `member` in the place of the registered node that this one is connected with, for example from the
/// gossip of another cluster.
fn is_displacing(transport: &Transport, published: &Published, member: &MemberView) -> bool {
    let node = member.node;
    let registered = published.read(|state| Some(state.map().node(node)?.registration.instance));
    registered.is_some_and(|registered| registered != member.instance)
        && transport.status(node) == PeerStatus::Up
        && transport.peer(node).map(|peer| peer.instance) == registered
}

/// Updates the transport with the addresses of registered nodes, so that a node that moved is found again.
fn follow_addresses(context: &Context, published: &Published, dialled: &mut BTreeMap<NodeId, PeerAddr>) {
    let Context { local, transport, .. } = context;
    published.read(|state| {
        for node in state.map().nodes() {
            let id = node.registration.node;
            let addr = &node.registration.addrs.quic;
            if node.status == NodeStatus::Removed {
                dialled.remove(&id);
            } else if id != local.node && dialled.get(&id) != Some(addr) {
                transport.set_address(id, addr.clone());
                dialled.insert(id, addr.clone());
            }
        }
    });
}

/// Converts gossip that concerns this node into problems. Ends with gossip.
pub async fn watch_gossip(raft: Arc<RaftHandle>, context: Arc<Context>) {
    let Context {
        local,
        swim,
        problems,
        founders,
        starts,
        ..
    } = &*context;
    let mut events = swim.events();
    let started = Instant::now();
    let mut tick = ticker(CONFLICT_INTERVAL);
    // Another data directory that gossip reports under this node's id, and the time of the latest report.
    let mut duplicate: Option<(InstanceId, Instant)> = None;
    loop {
        let event = tokio::select! {
            biased;
            event = events.next() => event,
            _ = tick.tick() => {
                // Gossip also reports the disk that this one replaces.
                duplicate.take_if(|(other, at)| at.elapsed() > CONFLICT_LIFE || raft.is_shut_out(local.node, *other));
                // And a wrong directory that the node ran on before this one, which the cluster has accepted again.
                let is_back = local.boot_epoch.0 > 1 && starts.is_recorded();
                duplicate.take_if(|(_, at)| is_back && *at < started + PREDECESSOR_LIFE);
                // Another cluster has its own node with this id.
                duplicate.take_if(|(_, at)| founders.had_rival_since(*at));
                let other = duplicate.filter(|_| !problems.explains(ProblemKind::DuplicateNodeId));
                problems.note(ProblemKind::DuplicateNodeId, other.map(|(other, _)| duplicate_id(local, other)));
                problems.note(ProblemKind::RingDiffers, other_ring(&context));
                problems.note(ProblemKind::TooManyClients, context.transport.network().client_limit_reached());
                continue;
            }
        };
        match event {
            None => return,
            Some(MemberEvent::Conflict { node, other, .. }) if node == local.node => {
                // After a lost disk the refusal of the leader names the cause, so it gets time to arrive.
                if duplicate.replace((other, Instant::now())).is_none() {
                    tick.reset();
                }
            }
            Some(MemberEvent::Superseded { known }) if !starts.is_old_copy() => {
                let problem = format!(
                    "the members know start {known} of this data directory, and this is start {}: it is an old \
                     copy, or in use twice; stop the other process if there is one, otherwise {}",
                    local.boot_epoch,
                    Starts::remedy(local.node)
                );
                problems.note(ProblemKind::Superseded, Some(problem));
            }
            Some(_) => {}
        }
    }
}

fn duplicate_id(local: &LocalIdentity, other: InstanceId) -> String {
    let LocalIdentity { node, instance, .. } = local;
    format!(
        "the members know node id {node} with the data directory {other}, and this one is {instance}: if the disk was \
         emptied or replaced, run `rivven-node member replace {node}` on the machine of a member; if another process \
         runs as node {node}, give this one an id and a certificate of its own"
    )
}

/// Message about the live members with another hash ring, unless most members share the ring of this node: then the
/// others report it.
fn other_ring(context: &Context) -> Option<String> {
    let ours = RingMeta::of(&context.config);
    let live = context
        .swim
        .members()
        .into_iter()
        .filter(|view| view.state.is_live());
    let rings = live.filter_map(|view| Some((view.node, RingMeta::decode(&view.meta)?)));
    let (same, other): (Vec<_>, Vec<_>) = rings.partition(|(_, ring)| *ring == ours);
    let (node, theirs) = other.first().filter(|_| other.len() >= same.len())?;
    Some(format!(
        "node {node} has {} virtual nodes of ring version {}, this node {} of version {}: they route differently; give \
         every node the same `partitioning.virtual_nodes` and release",
        theirs.virtual_nodes, theirs.spec, ours.virtual_nodes, ours.spec
    ))
}

/// Compares the founding with that of the other nodes, so that both detect two clusters under one certificate
/// authority. Makes this node refuse requests while its history must not be continued. Never returns.
pub async fn compare_foundings(raft: &RaftHandle, context: &Context, published: &Published) {
    tokio::join!(
        introduce_regularly(raft, context, published),
        refuse_while_abandoned(raft, context)
    );
}

async fn refuse_while_abandoned(raft: &RaftHandle, context: &Context) {
    let node = raft.started().await;
    let founders = &context.founders;
    loop {
        let refusal = refusal(context);
        let may_end = refusal.is_some();
        node.set_abandoned(refusal.clone());
        founders
            .refusal
            .send_replace(refusal.map(|refusal| refusal.message));
        tokio::select! {
            biased;
            () = founders.compared.notified() => {}
            () = sleep(TICK), if may_end => {}
        }
    }
}

/// Reason why this node serves no programs, as the rest of a sentence about the node.
fn refusal(Context { founders, starts, .. }: &Context) -> Option<Refusal> {
    let gives_way = founders
        .gives_way()
        .map(|comparison| format!("gives way to another cluster: {comparison}"));
    let causes = [
        (ProblemKind::Superseded, starts.cause()),
        (ProblemKind::ClusterRecovered, founders.sides().abandonment()),
        (ProblemKind::OtherFounding, gives_way),
    ];
    causes
        .into_iter()
        .find_map(|(kind, cause)| Some(Refusal::new(kind.code(), cause?)))
}

/// In a large cluster only the leader calls all nodes, and the others call the voters.
async fn introduce_regularly(raft: &RaftHandle, context: &Context, published: &Published) {
    let local = &context.local;
    let founders = &context.founders;
    let transport = &context.transport;
    let mut intervals = COMPARE_INTERVALS;
    loop {
        let next = Instant::now() + intervals.advance();
        let mut nodes: BTreeSet<NodeId> = published.read(|state| {
            let nodes = state.map().nodes().map(|node| node.registration.node);
            nodes.filter(|node| *node != local.node).collect()
        });
        let mut voters = BTreeSet::new();
        if let Some(status) = raft.get().map(RaftNode::status) {
            if nodes.len() >= MAX_CALLING_MEMBERS && status.leader != Some(local.node) {
                nodes.clear();
            }
            voters = status.voters;
        }
        let is_voter = voters.remove(&local.node);
        // The log names the voters before its entries are applied.
        nodes.extend(&voters);
        let compared = nodes.iter().map(|node| introduce_to(founders, transport, *node));
        let answers = join_all(compared).await;
        let mut answered = nodes.iter().zip(&answers);
        let misses_voter = answered.any(|(node, answer)| answer.is_none() && voters.contains(node));
        // A voter that was recovered never tells this cluster its new address, and one name may stand for all nodes.
        if is_voter && misses_voter {
            context.resolver.look_up_names().await;
        }
        sleep_until(next).await;
    }
}

fn ticker(period: Duration) -> Interval {
    let mut tick = interval(period);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}
