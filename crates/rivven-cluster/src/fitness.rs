//! Fitness: whether a node that runs can also serve. It cannot if its disk hangs, or if it cannot renew its lease.
//!
//! Each node observes itself (`disk`, `renewals`). The controller asks all nodes for their observations (`survey`) and
//! compares them (`judge`). It treats an unfit node like a dead one, and hands over Raft leadership if the fault is its
//! own (`give_way`). None of this needs a disk.

mod disk;
mod give_way;
mod judge;
mod renewals;
mod survey;

use std::{path::Path, sync::Arc, time::Duration};

use rivven_partition::{LEADER_LEASE_MS, PartitionMap};
use rivven_raft::{RaftNode, SimulatedDisk};
use rivven_transport::{Router, TaskGroup};
use tokio::time::sleep;

use self::{disk::DiskWatch, judge::Report, renewals::Renewals};
pub(crate) use self::{
    judge::{Verdict, Verdicts},
    survey::survey,
};
use crate::{ProblemKind, local_raft::LocalRaft, state::ClusterState};

/// Shortest fault that makes a node unfit, however short the timeouts are. Busy machines and disks stall for less.
const MIN_LIMIT: Duration = Duration::from_millis(1_500);

/// Observations of a lapsed lease in a row that are no problem: after an outage, the quorum returns before the lease.
const LAPSES: u32 = 2;

/// Durations after which a node is unfit. They follow from the replicated lease, so nodes of different profiles agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    /// Length of the lease.
    lease: Duration,
    /// Time without a renewal: one and a half leases.
    renewal: Duration,
    /// Time for one write to the disk: one and a half of the controller's longest election timeout.
    disk: Duration,
}

impl Limits {
    fn of(map: &PartitionMap) -> Self {
        let minimum_ms = map
            .leader_lease()
            .map_or(LEADER_LEASE_MS, |lease| lease.minimum_ms);
        // After the lease was shortened, nodes may still renew it at the earlier pace.
        Self::new(map.longest_leader_lease_ms(), minimum_ms)
    }

    fn new(lease_ms: u64, minimum_lease_ms: u64) -> Self {
        let lease = Duration::from_millis(lease_ms);
        Self {
            lease,
            renewal: (lease * 3 / 2).max(MIN_LIMIT),
            disk: (Duration::from_millis(minimum_lease_ms) * 6 / 5).max(MIN_LIMIT),
        }
    }

    fn current(raft: &LocalRaft) -> Self {
        raft.published.read(|state| Self::of(state.map()))
    }

    /// Age up to which a renewal or a report is recent.
    fn recent(self) -> Duration {
        self.lease.max(self.renewal / 2)
    }

    /// Interval at which observations are taken and asked for.
    fn interval(self) -> Duration {
        self.renewal.min(self.disk) / 8
    }
}

/// Observations of this node about itself.
#[derive(Debug)]
pub(crate) struct Fitness {
    disk: DiskWatch,
    pub(crate) renewals: Renewals,
}

impl Fitness {
    /// Creates the observations of a node with this data directory, whose log may be on a `simulated` disk.
    pub(crate) fn new(data_dir: &Path, simulated: Option<SimulatedDisk>) -> Self {
        Self {
            disk: DiskWatch::new(data_dir, simulated),
            renewals: Renewals::default(),
        }
    }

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
    tokio::join!(
        observe,
        fitness.disk.probe(&raft, &node, &tasks),
        renewals::rehearse(&raft, &node)
    );
}
