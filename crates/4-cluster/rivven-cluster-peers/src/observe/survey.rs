//! Runs the controller's [`Judge`] and [`Ranking`]: asks every node for its report, and publishes which nodes are unfit
//! or slow.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{Fuse, FusedFuture as _},
    stream::FuturesUnordered,
};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_runtime::ProblemKind;
use rivven_partition::Start;
use rivven_raft::RaftNode;
use rivven_transport::{CallCtx, Rejection, Router, methods};
use rivven_types::{NodeId, internal::lock};
use tokio::time::{Instant, sleep};

use crate::{
    condition::Condition,
    fitness::{
        judge::{Exchange, Fitness, Fitnesses, Judge, SelfReport},
        lead_load::{LeadLoad, Observation},
        limits::Limits,
        ranking::{Rank, Ranking, Seen, Slowness},
    },
    hand_over::Reason,
    links::registered,
    peers::Peers,
    reach::Reach,
};

/// Number of times that the controller assesses the nodes during one polling interval. It polls the nodes only once per
/// interval. Assessing more often lets a report take effect soon after it arrives.
const CONCLUSIONS: u32 = 2;

/// Minimum time between two assessments of the nodes. It equals the interval of this node's other periodic checks.
const MIN_PAUSE: Duration = Duration::from_millis(100);

/// Shortest and longest pause of [`Backoff`].
const MIN_BACKOFF: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_mins(8);

methods! {
    /// Asks a node for its observations about itself.
    ///
    /// The controller sends `true` if writes are slow and the receiver lags behind the Raft log. The receiver's link
    /// may then be the cause, so the receiver measures the link's bandwidth.
    AskCondition = 0x0223, "cluster.condition", Control, 16 => 256, bool => (SelfReport, Condition);
}

pub(super) fn serve(router: &Router, peers: &Arc<Peers>) {
    let report = |peers: &Weak<Peers>, are_writes_slow: bool| {
        let peers = peers.upgrade()?;
        peers.renewals.record_poll();
        *lock(&peers.writes_were_slow) = are_writes_slow.then(Instant::now);
        Some((peers.own_report(peers.raft.get()?), peers.condition()))
    };
    let peers = Arc::downgrade(peers);
    router.register::<AskCondition, _, _>(move |_caller, are_writes_slow| {
        ready(Ok::<_, Rejection>(
            report(&peers, are_writes_slow).unwrap_or_default(),
        ))
    });
}

/// Backoff between the transfers of Raft leadership that this node makes because it is slow.
///
/// If the load makes every leader slow, leadership would be passed around endlessly. To limit that, the pause doubles
/// with each transfer, from [`MIN_BACKOFF`] to [`MAX_BACKOFF`]. After a long time without a transfer, the pause returns
/// to its minimum.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    last: Option<Pause>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    began: Instant,
    length: Duration,
}

impl Backoff {
    fn is_over(&self) -> bool {
        self.last
            .is_none_or(|pause| pause.began.elapsed() >= pause.length)
    }

    fn begin(&mut self) {
        let recent = self.last.filter(|pause| pause.began.elapsed() < MAX_BACKOFF * 2);
        let length = recent.map_or(MIN_BACKOFF, |pause| MAX_BACKOFF.min(pause.length * 2));
        self.last = Some(Pause {
            began: Instant::now(),
            length,
        });
    }
}

/// Answer of a node to a request for its observations.
struct Answer {
    node: NodeId,
    asked: Instant,
    report: SelfReport,
    /// The node's report about its own speed.
    condition: Condition,
}

/// Latest report of a node about its own speed, with the time at which the report arrived.
struct DatedCondition {
    received: Instant,
    condition: Condition,
}

/// Reports of the nodes during one Raft term, and the conclusions drawn from them.
struct Survey<'a> {
    peers: &'a Peers,
    judge: Judge,
    ranking: Ranking,
    conditions: BTreeMap<NodeId, DatedCondition>,
}

/// Keeps the assessment of all nodes up to date during one Raft term in which this node is the controller. Never
/// returns.
pub(super) async fn survey(peers: &Peers, predecessor: Option<NodeId>, backoff: &mut Backoff) {
    let raft = &peers.raft;
    let context = &peers.context;
    let published = &peers.published;
    let node = raft.started().await;
    let local = context.local.node;
    let begun = Instant::now();
    let mut survey = Survey {
        peers,
        judge: Judge::new(local, Limits::current(published), begun),
        ranking: Ranking::new(local, begun),
        conditions: BTreeMap::new(),
    };
    let mut load = LeadLoad::new(begun, peers.condition());
    let mut answers = FuturesUnordered::new();
    let mut giving_way = pin!(Fuse::terminated());
    let mut attempted = None;
    let mut may_give_way = false;
    for step in (0..CONCLUSIONS).cycle() {
        let limits = Limits::current(published);
        let starts = registered(published);
        let is_slow = survey.conclude(&node, limits, &starts);
        let seen = Observation {
            own: peers.condition(),
            is_slow,
            predecessor: predecessor.and_then(|node| Some(survey.conditions.get(&node)?.condition)),
        };
        let stays = load.observe(Instant::now(), seen);
        // A slow leader normally hands over leadership only after a backoff, because the load of leading may be what
        // makes it slow. The next leader would then become slow too.
        //
        // Skip the backoff if this node is already slow when its term begins. The node must have been slow as a
        // follower, so the load of leading is not the cause.
        if is_slow && !stays && !may_give_way && (backoff.is_over() || begun.elapsed() < limits.recent()) {
            may_give_way = true;
            backoff.begin();
        }
        // If a more urgent reason arises, abandon the hand-over in progress and start a new hand-over.
        if let Some(reason) = survey.reason_to_give_way(is_slow && may_give_way)
            && (!stays || reason == Reason::DiskHung)
            && (giving_way.is_terminated() || Some(reason) > attempted)
            && let successors = survey.judge.successors()
            && !successors.is_empty()
        {
            attempted = Some(reason);
            giving_way.set(give_way(peers, reason, successors).boxed().fuse());
        }
        // Ask again without waiting for earlier requests, so that a lost request does not hold up later answers. The
        // timeout bounds the number of requests in flight.
        let others = starts
            .iter()
            .filter(|start| step == 0 && start.node != local && !survey.judge.can_wait(start.node));
        answers.extend(others.map(|start| ask(peers, start.node, limits.interval() * 8)));
        let mut next = pin!(context.pause(MIN_PAUSE.max(limits.interval() / CONCLUSIONS)));
        loop {
            tokio::select! {
                biased;
                Some(answer) = answers.next() => if let Some(answer) = answer {
                    survey.handle_answer(&answer);
                },
                () = &mut giving_way, if !giving_way.is_terminated() => {}
                () = &mut next => break,
            }
        }
    }
}

impl Survey<'_> {
    fn handle_answer(&mut self, answer: &Answer) {
        let received = Instant::now();
        let exchange = Exchange {
            asked: answer.asked,
            received,
        };
        self.judge.handle_report(answer.node, exchange, answer.report);
        let condition = answer.condition;
        self.conditions
            .insert(answer.node, DatedCondition { received, condition });
    }

    /// Assesses all nodes, and publishes the result. Returns whether this node performs clearly worse than the others.
    fn conclude(&mut self, node: &RaftNode<ClusterState>, limits: Limits, starts: &[Start]) -> bool {
        let peers = self.peers;
        let now = Instant::now();
        let voters = node.status().voters;
        let local = peers.context.local.node;
        self.conditions
            .retain(|_, known| now - known.received <= limits.renewal);
        let own_condition = DatedCondition {
            received: now,
            condition: peers.condition(),
        };
        self.conditions.insert(local, own_condition);
        let are_writes_slow = self
            .conditions
            .values()
            .any(|known| known.condition.are_writes_slow);
        *lock(&peers.writes_were_slow) = are_writes_slow.then_some(now);
        let seen = |start: &Start| {
            let reach = peers.conclusions.borrow().reach.get(&start.node).copied();
            let seen = Seen {
                answers: reach.is_none_or(|reach| reach == Reach::Answers),
                round_trip: peers.context.round_trip(start.node),
                condition: self.conditions.get(&start.node).map(|known| known.condition),
            };
            (start.node, seen)
        };
        let seen = starts.iter().map(seen).collect();
        let ranks = self.ranking.observe(now, limits, &voters, &seen);
        self.judge
            .observe(now, limits, starts, voters, peers.own_report(node));
        let fitness = self.judge.verdicts();
        node.pace_by(pace_setters(&fitness, &ranks));
        let own = ranks.get(&local).copied().unwrap_or_default();
        // Remember that this node's link flaps, so that the node can report it to the next controller. The next
        // controller starts with an empty ranking, and would not know otherwise.
        if own.slowness == Some(Slowness::Flapping) {
            *lock(&peers.flapped) = Some(now);
        }
        publish(peers, fitness, ranks);
        own.is_avoided && own.slowness.is_some()
    }

    /// Most urgent reason for this node to hand over Raft leadership.
    fn reason_to_give_way(&self, is_slow: bool) -> Option<Reason> {
        let peers = self.peers;
        let context = &self.peers.context;
        let is_hung = |(start, fitness): (&Start, &Fitness)| {
            start.node == context.local.node && *fitness == Fitness::DiskHung
        };
        if peers.conclusions.borrow().fitness.iter().any(is_hung) {
            return Some(Reason::DiskHung);
        }
        if context.problems.has(ProblemKind::LinkTooSlow) {
            return Some(Reason::TooFar);
        }
        let is_cut_off = || {
            self.judge
                .cut_off(|node| is_behind(peers, node))
                .any(|node| peers.may_be_alive(node))
        };
        (is_slow.then_some(Reason::Slow)).or_else(|| is_cut_off().then_some(Reason::LinksCut))
    }
}

/// Whether `node` lacks committed entries.
fn is_behind(peers: &Peers, node: NodeId) -> bool {
    peers
        .raft
        .get()
        .is_some_and(|raft| raft.stored_indexes().get(&node).copied() < raft.status().commit_index)
}

/// Returns the nodes that must be able to keep up with large Raft proposals. The leader throttles such proposals to the
/// speed of these nodes.
///
/// A node is included if it is about as fast as the others, and holds a lease that it could lose by falling behind.
fn pace_setters(fitness: &Fitnesses, ranks: &BTreeMap<NodeId, Rank>) -> BTreeSet<NodeId> {
    let leased = fitness
        .iter()
        .filter(|(_, fitness)| matches!(fitness, Fitness::Fit | Fitness::Suspect));
    let nodes = leased.map(|(start, _)| start.node);
    nodes
        .filter(|node| ranks.get(node).is_some_and(|rank| rank.sets_pace))
        .collect()
}

/// Asks `node` for its observations. Returns `None` if the node does not answer before the timeout `within`.
async fn ask(peers: &Peers, node: NodeId, within: Duration) -> Option<Answer> {
    let transport = &peers.context.transport;
    let asked = Instant::now();
    let ctx = CallCtx::timeout(within);
    let is_suspect = peers.are_writes_slow() && is_behind(peers, node);
    let answer = transport.call::<AskCondition>(node, &is_suspect, ctx).await;
    let (report, condition) = answer.ok()?;
    Some(Answer {
        node,
        asked,
        report,
        condition,
    })
}

/// Transfers Raft leadership to one of `voters`, if any of them would be a better leader. Then sleeps until the next
/// attempt is allowed.
async fn give_way(peers: &Peers, reason: Reason, voters: Vec<NodeId>) {
    let context = &peers.context;
    let published = &peers.published;
    peers
        .hand_over_among(voters, context.local.node, reason)
        .await
        .run()
        .await;
    sleep(Limits::current(published).disk).await;
}

/// Publishes the conclusions, and logs the nodes that have become unfit or slow.
fn publish(peers: &Peers, fitness: Fitnesses, ranks: BTreeMap<NodeId, Rank>) {
    let node_id = peers.context.local.node;
    peers.conclusions.send_if_modified(|known| {
        for (start, verdict) in &fitness {
            let is_unfit = matches!(verdict, Fitness::LeaseLapsed | Fitness::DiskHung);
            if is_unfit && known.fitness.get(start) != Some(verdict) {
                tracing::info!(node_id, peer = start.node, ?verdict, "a node cannot serve");
            }
        }
        for (peer, Rank { slowness, .. }) in ranks.iter().filter(|(_, rank)| rank.slowness.is_some()) {
            if known.ranks.get(peer).and_then(|rank| rank.slowness) != *slowness {
                tracing::warn!(node_id, peer, ?slowness, "a node is slower than the others");
            }
        }
        let changed = known.fitness != fitness || known.ranks != ranks;
        known.fitness = fitness;
        known.ranks = ranks;
        changed
    });
}
