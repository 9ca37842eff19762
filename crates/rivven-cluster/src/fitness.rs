//! Fitness: whether a node that runs can also serve. It cannot if its disk hangs, or if it cannot renew its lease.
//!
//! Each node observes itself (`disk`, `files`, `renewals`). The controller asks all nodes for their observations (`survey`) and
//! compares them (`judge`). It treats an unfit node like a dead one, and hands over Raft leadership if the fault is its
//! own (`give_way`). None of this needs a disk.

mod disk;
mod files;
mod give_way;
mod judge;
mod limits;
mod observations;
mod renewals;
mod survey;

use std::sync::Arc;

use rivven_raft::RaftNode;
use rivven_transport::{Router, TaskGroup};
use tokio::time::sleep;

use self::{judge::Report, limits::Limits};
pub(crate) use self::{
    judge::{Verdict, Verdicts},
    observations::Fitness,
    survey::survey,
};
use crate::{ProblemKind, local_raft::LocalRaft, state::ClusterState};

/// Observations of a lapsed lease in a row that are no problem: after an outage, the quorum returns before the lease.
const LAPSES: u32 = 2;

impl Limits {
    fn current(raft: &LocalRaft) -> Self {
        raft.published.read(|state| Self::of(state.map()))
    }
}

impl Fitness {
    fn report(&self, node: &RaftNode<ClusterState>) -> Report {
        let (writing, slowest) = self.disk.latency(&node.log_activity());
        Report {
            writing,
            slowest,
            renewed: self.renewals.age(),
        }
    }
}

/// Answers the calls of the controller.
pub(crate) fn serve(router: &Router, raft: &Arc<LocalRaft>) {
    survey::serve(router, raft);
    give_way::serve(router, raft);
}

/// Observes this node, and records its problems. Never returns.
pub(crate) async fn run(raft: Arc<LocalRaft>, tasks: TaskGroup) {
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
            sleep(Limits::current(&raft).interval()).await;
        }
    };
    let is_open = || {
        let status = node.status();
        status.stopped.is_none() && status.suspended.is_none()
    };
    tokio::join!(
        observe,
        files::watch(&raft.context, &tasks, is_open),
        fitness.disk.probe(&raft, &node, &tasks),
        renewals::rehearsal::rehearse(&raft, &node)
    );
}
