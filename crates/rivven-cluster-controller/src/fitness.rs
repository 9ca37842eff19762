//! Fitness: whether a node that runs can also serve. It cannot if its disk hangs, or if it cannot renew its lease.
//!
//! Each node observes itself (`disk`, `files`, `renewals`). The controller asks all nodes for their observations
//! (`survey`) and compares them (`judge`). It treats an unfit node like a dead one, and hands over Raft leadership if
//! the fault is its own (`give_way`). None of this needs a disk.

mod files;
mod give_way;
mod judge;
mod rehearsal;
pub(super) mod survey;

use std::sync::Arc;

use rivven_cluster_runtime::{
    ProblemKind,
    local_raft::{Limits, LocalRaft},
};
use rivven_transport::{Router, TaskGroup};

pub(crate) use self::{
    judge::{Verdict, Verdicts},
    survey::survey,
};

/// Observations of a lapsed lease in a row that are no problem: after an outage, the quorum returns before the lease.
const LAPSES: u32 = 2;

/// Answers the calls of the controller.
pub fn serve(router: &Router, raft: &Arc<LocalRaft>) {
    survey::serve(router, raft);
    give_way::serve(router, raft);
}

/// Observes this node, and records its problems. Never returns.
pub async fn run(raft: Arc<LocalRaft>, tasks: TaskGroup) {
    let node = raft.started().await;
    let fitness = &raft.fitness;
    let observe = async {
        let mut lapsed = 0_u32;
        loop {
            fitness.disk.sample(&node.log_activity());
            let problems = &raft.context.problems;
            problems.note(ProblemKind::DiskHung, raft.hung_disk());
            let lapse = raft.lapsed_lease();
            lapsed = lapse.as_ref().map_or(0, |_| lapsed.saturating_add(1));
            problems.note(ProblemKind::LeaseNotRenewed, lapse.filter(|_| lapsed > LAPSES));
            raft.context
                .pause(Limits::current(&raft.published).interval())
                .await;
        }
    };
    let is_open = || {
        let status = node.status();
        status.stopped.is_none() && status.suspended.is_none()
    };
    tokio::join!(
        observe,
        files::watch(&raft, &tasks, is_open),
        fitness
            .disk
            .probe(|| Limits::current(&raft.published).disk, &node, &tasks),
        rehearsal::rehearse(&raft, &node)
    );
}
