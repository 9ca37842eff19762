//! Cluster and operations that scripts use.

use std::time::Duration;

use rivven_raft::NodeId;

use crate::sim::{Chance, cluster::Cluster, faults::Faults, host::Host, members::Members};

/// Time limit for waiting for a leader.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Cluster and operations that scripts use.
#[derive(Clone, Debug)]
pub struct Stage {
    /// Machines of the run.
    pub cluster: Cluster,
    /// Counter of faults.
    pub faults: Faults,
}

impl Stage {
    pub(super) fn members(&self) -> Members {
        Members::new(&self.cluster, &self.faults)
    }

    pub(super) async fn leader(&self) -> Option<Host> {
        self.cluster.until_led(LEADER_TIMEOUT).await
    }

    pub(super) fn others(&self, host: &Host) -> Vec<NodeId> {
        let hosts = self.cluster.hosts().iter();
        hosts
            .map(|host| host.id())
            .filter(|id| *id != host.id())
            .collect()
    }

    /// Random machine other than the leader.
    pub(super) fn follower(&self, leader: &Host, chance: &mut Chance) -> Option<Host> {
        let others = self.others(leader);
        self.cluster.host(*chance.pick(&others)?).cloned()
    }

    pub(super) async fn kill(&self, host: &Host) {
        self.faults.count(|counts| counts.kills += 1);
        host.kill().await;
    }

    /// Cuts all links of a machine, in both directions.
    pub(super) fn isolate(&self, host: &Host) {
        self.faults.count(|counts| counts.partitions += 1);
        self.cluster.partition(&[host.id()], &self.others(host));
    }

    /// Requests a transfer of leadership, which may fail because of other faults.
    pub(super) async fn hand_over(&self, at: &Host, to: &Host) {
        let Some((node, tasks)) = at.node() else { return };
        self.faults.count(|counts| counts.transfers += 1);
        let to = to.id();
        let trace = &self.cluster.world().trace;
        trace.event(format_args!("node {} is asked to have {to} lead", at.id()));
        let _ = tasks.spawn(async move { node.transfer_leader(to).await }).await;
    }
}
