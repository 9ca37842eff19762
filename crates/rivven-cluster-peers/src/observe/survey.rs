//! Runs the controller's [`Judge`]: asks every node for its report, and publishes the verdicts.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{Fuse, FusedFuture as _},
    stream::FuturesUnordered,
};
use rivven_cluster_runtime::{ProblemKind, local_raft::LocalRaft};
use rivven_transport::{CallCtx, CallError, Rejection, Router, methods};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::{
    fitness::{
        judge::{Fitness, Fitnesses, Judge, SelfReport},
        limits::Limits,
    },
    hand_over::Reason,
    links::registered,
    peers::Peers,
};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::fitness::survey";

/// Conclusions between two requests to each node, so that an answer takes effect soon.
const CONCLUSIONS: u32 = 2;

/// Shortest time between two conclusions, which is that of the node's other periodic checks.
const MIN_PAUSE: Duration = Duration::from_millis(100);

methods! {
    /// Request for the observations of a node about itself.
    AskFitness = 0x0220, "cluster.fitness", Control, 0 => 64, () => SelfReport;
}

pub(super) fn serve(router: &Router, peers: &Arc<Peers>) {
    let peers = Arc::downgrade(peers);
    router.register::<AskFitness, _, _>(move |_caller, ()| {
        let report = peers
            .upgrade()
            .and_then(|peers| Some(peers.own_report(peers.raft.get()?)));
        async move { Ok::<_, Rejection>(report.unwrap_or_default()) }
    });
}

/// Keeps the fitness of all nodes current during one term of this node as the controller. Never returns.
pub(super) async fn survey(peers: &Peers) {
    let raft = &*peers.raft;
    let (node, local) = (raft.started().await, raft.context.local.node);
    let mut judge = Judge::new(local, Limits::current(&raft.published), Instant::now());
    let mut answers = FuturesUnordered::new();
    let mut giving_way = pin!(Fuse::terminated());
    let mut attempted = None;
    for turn in (0..CONCLUSIONS).cycle() {
        let (now, limits, starts) = (Instant::now(), Limits::current(&raft.published), registered(raft));
        let members = (starts.as_slice(), node.status().voters);
        judge.observe((now, limits), members, peers.own_report(&node));
        let found = judge.verdicts();
        if let Some(reason) = reason_to_give_way(peers, &judge, &found)
            && (giving_way.is_terminated() || Some(reason) > attempted)
        {
            attempted = Some(reason);
            giving_way.set(give_way(peers, reason, judge.successors()).boxed().fuse());
        }
        publish(peers, found);
        // Requests overlap, so that a lost one hides no later answer. Their time limit bounds their number.
        let others = starts
            .iter()
            .filter(|start| turn == 0 && start.node != local && !judge.can_wait(start.node));
        answers.extend(others.map(|start| ask(raft, start.node, limits.interval() * 8)));
        let mut next = pin!(raft.context.pause(MIN_PAUSE.max(limits.interval() / CONCLUSIONS)));
        loop {
            tokio::select! {
                biased;
                Some(answer) = answers.next() => if let Some((node, asked, report)) = answer {
                    judge.handle_report(node, (asked, Instant::now()), report);
                },
                () = &mut giving_way, if !giving_way.is_terminated() => {}
                () = &mut next => break,
            }
        }
    }
}

/// Report of `node`, and the time at which it was asked for.
async fn ask(raft: &LocalRaft, node: NodeId, within: Duration) -> Option<(NodeId, Instant, SelfReport)> {
    let (asked, ctx) = (Instant::now(), CallCtx::timeout(within));
    match raft.context.transport.call::<AskFitness>(node, &(), ctx).await {
        Ok(report) => Some((node, asked, report)),
        // Earlier releases do not observe themselves, so an answer is all that can be asked of them.
        Err(CallError::Rejected(rejection)) if rejection.code == "unknown-method" => {
            Some((node, asked, SelfReport::FIT))
        }
        Err(_) => None,
    }
}

/// Hands Raft leadership to one of `voters` if that helps. Returns when another attempt is due.
async fn give_way(peers: &Peers, reason: Reason, voters: Vec<NodeId>) {
    let raft = &peers.raft;
    peers
        .hand_over_among(voters, raft.context.local.node, reason)
        .await
        .run()
        .await;
    sleep(Limits::current(&raft.published).disk).await;
}

fn reason_to_give_way(peers: &Peers, judge: &Judge, verdicts: &Fitnesses) -> Option<Reason> {
    let (raft, context) = (&peers.raft, &peers.raft.context);
    let own = verdicts
        .iter()
        .find(|(start, _)| start.node == context.local.node);
    if own.is_some_and(|(_, verdict)| *verdict == Fitness::DiskHung) {
        return Some(Reason::DiskHung);
    }
    if context.problems.has(ProblemKind::LinkTooSlow) {
        return Some(Reason::TooFar);
    }
    let is_behind = |node| {
        raft.get().is_some_and(|raft| {
            let stored = raft.stored_indexes().get(&node).copied();
            stored < raft.status().commit_index
        })
    };
    judge
        .cut_off(is_behind)
        .any(|node| peers.may_be_alive(node))
        .then_some(Reason::LinksCut)
}

/// Publishes the verdicts, and logs the nodes that have become unfit.
fn publish(peers: &Peers, found: Fitnesses) {
    let node_id = peers.raft.context.local.node;
    peers.conclusions.send_if_modified(|conclusions| {
        let known = &mut conclusions.fitness;
        for (start, verdict) in &found {
            let is_unfit = matches!(verdict, Fitness::LeaseLapsed | Fitness::DiskHung);
            if is_unfit && known.get(start) != Some(verdict) {
                tracing::info!(target: LOG_TARGET, node_id, peer = start.node, ?verdict, "a node cannot serve");
            }
        }
        let changed = *known != found;
        *known = found;
        changed
    });
}
