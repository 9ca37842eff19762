//! Runs the controller's [`Judge`]: asks every node for its report, and publishes the verdicts.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{Fuse, FusedFuture as _},
    stream::FuturesUnordered,
};
use rivven_cluster_runtime::{
    ProblemKind,
    local_raft::{Limits, LocalRaft, fitness::Fitness},
};
use rivven_cluster_state::machine::ClusterState;
use rivven_raft::RaftNode;
use rivven_transport::{CallCtx, CallError, Rejection, Router, methods};
use rivven_types::NodeId;
use tokio::{sync::watch, time::Instant};

use super::{
    Verdict, Verdicts,
    give_way::{self, Reason},
    judge::{Judge, Report},
};
use crate::successors::registered;

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::fitness::survey";

/// Conclusions between two requests to each node, so that an answer takes effect soon.
const CONCLUSIONS: u32 = 2;

/// Shortest time between two conclusions, which is that of the node's other periodic checks.
const MIN_PAUSE: Duration = Duration::from_millis(100);

methods! {
    /// Request for the observations of a node about itself.
    AskFitness = 0x0220, "cluster.fitness", Control, 0 => 64, () => Report;
}

pub(super) fn serve(router: &Router, raft: &Arc<LocalRaft>) {
    let raft = Arc::downgrade(raft);
    router.register::<AskFitness, _, _>(move |_caller, ()| {
        let report = raft
            .upgrade()
            .and_then(|raft| Some(own_report(&raft.fitness, raft.get()?)));
        async move { Ok::<_, Rejection>(report.unwrap_or_default()) }
    });
}

/// Keeps `verdicts` up to date during one term of this node as the controller. Never returns.
pub(crate) async fn survey(raft: &LocalRaft, verdicts: &watch::Sender<Verdicts>) {
    let (node, local) = (raft.started().await, raft.context.local.node);
    let mut judge = Judge::new(local, Limits::current(&raft.published), Instant::now());
    let mut answers = FuturesUnordered::new();
    let mut giving_way = pin!(Fuse::terminated());
    let mut attempted = None;
    for turn in (0..CONCLUSIONS).cycle() {
        let (now, limits, starts) = (Instant::now(), Limits::current(&raft.published), registered(raft));
        let members = (starts.as_slice(), node.status().voters);
        judge.observe((now, limits), members, own_report(&raft.fitness, &node));
        let found = judge.verdicts();
        if let Some(reason) = reason_to_give_way(raft, &judge, &found)
            && (giving_way.is_terminated() || Some(reason) > attempted)
        {
            attempted = Some(reason);
            giving_way.set(give_way::attempt(raft, reason, judge.successors()).boxed().fuse());
        }
        publish(local, verdicts, found);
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
async fn ask(raft: &LocalRaft, node: NodeId, within: Duration) -> Option<(NodeId, Instant, Report)> {
    let (asked, ctx) = (Instant::now(), CallCtx::timeout(within));
    match raft.context.transport.call::<AskFitness>(node, &(), ctx).await {
        Ok(report) => Some((node, asked, report)),
        // Earlier releases do not observe themselves, so an answer is all that can be asked of them.
        Err(CallError::Rejected(rejection)) if rejection.code == "unknown-method" => {
            Some((node, asked, Report::FIT))
        }
        Err(_) => None,
    }
}

fn reason_to_give_way(raft: &LocalRaft, judge: &Judge, verdicts: &Verdicts) -> Option<Reason> {
    let context = &raft.context;
    let own = verdicts
        .iter()
        .find(|(start, _)| start.node == context.local.node);
    if own.is_some_and(|(_, verdict)| *verdict == Verdict::DiskHung) {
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
        .any(|node| context.may_be_alive(node))
        .then_some(Reason::LinksCut)
}

/// Publishes the verdicts, and logs the nodes that have become unfit.
fn publish(node_id: NodeId, verdicts: &watch::Sender<Verdicts>, found: Verdicts) {
    verdicts.send_if_modified(|known| {
        for (start, verdict) in &found {
            let is_unfit = matches!(verdict, Verdict::LeaseLapsed | Verdict::DiskHung);
            if is_unfit && known.get(start) != Some(verdict) {
                tracing::info!(target: LOG_TARGET, node_id, peer = start.node, ?verdict, "a node cannot serve");
            }
        }
        let changed = *known != found;
        *known = found;
        changed
    });
}

/// Observations of this node about itself.
fn own_report(fitness: &Fitness, node: &RaftNode<ClusterState>) -> Report {
    let (writing, slowest) = fitness.disk.latency(&node.log_activity());
    Report {
        writing,
        slowest,
        renewed: fitness.renewals.age(),
    }
}
