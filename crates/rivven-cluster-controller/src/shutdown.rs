//! Moves leaderships away from a node that shuts down, and takes it out of the in-sync sets.

use std::time::Duration;

use rivven_cluster_client::kv::Guards;
use rivven_cluster_peers::{hand_over::Reason, peers::Peers};
use rivven_cluster_runtime::running::Running;
use rivven_cluster_state::machine::ClusterState;
use rivven_raft::{RaftNode, Role, internal::ClusterHooks as _};
use rivven_types::NodeId;
use serde::Serialize;
use tokio::time::timeout;

use crate::{data_plane::host::PlaneHost, drain::Drainer, singleton::JOB_GRACE};

/// Timeout for moving partition leaderships.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for leaving the in-sync sets.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for the jobs of singletons to end and to be released.
const JOBS_TIMEOUT: Duration = JOB_GRACE.saturating_add(Duration::from_secs(1));

/// Time limit for the results of writes that were sent through this node.
const WRITES_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which the node checks whether other nodes are left.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a shutdown. Other nodes take over any remaining leaderships, as after a crash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// Partitions that this node led when the shutdown began.
    pub led: u64,
    /// Partitions that it still led at the end, because no other node could take over in time.
    pub still_led: u64,
    /// New Raft leader, if this node was the leader.
    pub leadership_to: Option<NodeId>,
    /// Descriptions of steps that failed.
    pub warnings: Vec<String>,
}

impl Drainer<'_> {
    /// Moves leaderships to other nodes before this one stops: those of partitions and the jobs of singletons, then that
    /// of Raft. In between it leaves the in-sync sets. Then accepts no more writes, and waits for the results of the others.
    pub async fn hand_over_all(
        self,
        jobs: &Running,
        guards: &Guards,
        plane: Option<&PlaneHost>,
    ) -> ShutdownReport {
        let mut report = ShutdownReport::default();
        if let Some(raft) = self.raft.get() {
            let jobs = timeout(JOBS_TIMEOUT, jobs.ended());
            let ((), ended) = tokio::join!(drain(self, raft, &mut report), jobs);
            if ended.is_err() {
                let warning =
                    "the job of a singleton has not ended in time; another node starts it after this one has";
                report.warnings.push(warning.into());
            }
            // Precedes the release, which ends the calls of `follow`: until then the replicas keep up.
            report.warnings.extend(leave(self, raft).await);
            if let Some(plane) = plane {
                report.warnings.extend(plane.release().await);
            }
            if !guards.release_dropped().await {
                let warning =
                    "a lock or an election was not released in time; it is free after its time to live";
                report.warnings.push(warning.into());
            }
            transfer(self.peers, raft, &mut report).await;
            report.warnings.extend(raft.see_off_clients().await);
            let closed = self.raft.close_writes();
            if timeout(WRITES_TIMEOUT, closed).await.is_err() {
                report
                    .warnings
                    .push("some writes have no result yet; their outcome is unknown".into());
            }
        }
        report
    }
}

fn led(drainer: Drainer<'_>) -> u64 {
    let led = drainer
        .published
        .read(|state| state.map().leaders_of(drainer.context.local.node));
    led.into()
}

/// Waits until the live voters are too few for a quorum.
async fn quorum_lost(peers: &Peers, raft: &RaftNode<ClusterState>) {
    loop {
        let status = raft.status();
        let is_live_other = |voter: &&NodeId| **voter != status.node_id && peers.may_be_alive(**voter);
        if status.voters.iter().filter(is_live_other).count() < status.voters.len() / 2 {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Marks this node as draining and waits until it leads no partition that another node could lead.
///
/// The mark applies only to this boot epoch, so it ends with the process in any case.
async fn drain(drainer: Drainer<'_>, raft: &RaftNode<ClusterState>, report: &mut ShutdownReport) {
    report.led = led(drainer);
    if raft.status().voters.len() > 1 {
        let drained = tokio::select! {
            biased;
            drained = timeout(DRAIN_TIMEOUT, drained(drainer)) => {
                drained.unwrap_or_else(|_| Err("some partitions did not get another leader in time".into()))
            }
            () = quorum_lost(drainer.peers, raft) => match led(drainer) {
                0 => Ok(()),
                _ => Err("no quorum is left to move partition leaderships".into()),
            },
        };
        report.warnings.extend(drained.err());
    }
    report.still_led = led(drainer);
}

async fn drained(drainer: Drainer<'_>) -> Result<(), String> {
    let mut changes = drainer.published.subscribe();
    let marked = drainer.mark_draining(DRAIN_TIMEOUT).await;
    marked.map_err(|error| format!("cannot mark this node as draining: {error}"))?;
    while drainer.movable().await > 0 {
        // Gossip may declare the other replicas dead, which changes no partition.
        if let Ok(changed) = timeout(CHECK_INTERVAL, changes.changed()).await {
            // The sender lives as long as this node.
            changed.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}

/// Leaves the in-sync sets that can do without this node. Returns a warning if that fails.
async fn leave(drainer: Drainer<'_>, raft: &RaftNode<ClusterState>) -> Option<String> {
    let left = timeout(LEAVE_TIMEOUT, drainer.leave_in_sync_sets(raft, LEAVE_TIMEOUT)).await;
    let cause = left.unwrap_or_else(|late| Err(late.to_string())).err()?;
    Some(format!(
        "this node has not left the in-sync sets, so writes wait until the others notice its stop: {cause}"
    ))
}

/// Transfers Raft leadership to the live voter with most links that accepts it. Drained voters come last.
async fn transfer(peers: &Peers, raft: &RaftNode<ClusterState>, report: &mut ShutdownReport) {
    let status = raft.status();
    if status.role != Role::Leader {
        return;
    }
    let handed = peers
        .hand_over(status.node_id, Reason::Stopping)
        .await
        .run()
        .await;
    report.leadership_to = handed.to;
    let failures = handed.failures.iter();
    let warnings = failures.map(|(voter, error)| format!("node {voter} did not take over: {error}"));
    report.warnings.extend(warnings);
}
