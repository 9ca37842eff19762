//! Phases of a shutdown, up to the point at which the node closes.
//!
//! | Phase | Steps |
//! |---|---|
//! | Take no new work | refuse clients, and end loops, singletons and workers |
//! | Finish | wait for running work, while partitions and shards move; leave the in-sync sets |
//! | Hand over | services, then locks, Raft and replicated states. Each step may use those after it |

use std::time::Duration;

use rivven_cluster_client::kv::Guards;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_peers::{hand_over::Reason, peers::Peers};
use rivven_cluster_runtime::context::Context;
use rivven_raft::{RaftNode, Role};
use rivven_transport::Lifecycle;
use rivven_types::NodeId;
use serde::Serialize;
use tokio::time::timeout;

use crate::Drainer;

/// Timeout for moving partition leaderships.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for leaving the in-sync sets.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Goes through the phases of a shutdown. Afterwards the node accepts no more calls of the program, and no writes.
    ///
    /// `release_plane` ends the duties of the data plane, and may return a warning.
    pub async fn hand_over_all(
        self,
        guards: &Guards,
        release_plane: impl Future<Output = Option<String>>,
    ) -> ShutdownReport {
        let context = self.context;
        let mut report = ShutdownReport::default();
        let Some(raft) = self.raft.get() else {
            report.warnings.extend(finish(&context.lifecycle).await);
            report.warnings.extend(hand_over_services(context).await);
            report
                .warnings
                .extend(context.services.hand_over_required().await);
            return report;
        };
        let ((), cut) = tokio::join!(drain(self, raft, &mut report), finish(&context.lifecycle));
        report.warnings.extend(cut);
        // Precedes the release, which ends the calls of `follow`: until then the replicas keep up.
        report.warnings.extend(leave(self, raft).await);
        report.warnings.extend(release_plane.await);
        report.warnings.extend(hand_over_services(context).await);
        report.warnings.extend(release_locks(guards).await);
        transfer(self.peers, raft, &mut report).await;
        report.warnings.extend(raft.see_off_clients().await);
        let closed = self.raft.close_writes();
        if timeout(WRITES_TIMEOUT, closed).await.is_err() {
            let warning = "some writes have no result yet; their outcome is unknown";
            report.warnings.push(warning.into());
        }
        report
            .warnings
            .extend(context.services.hand_over_required().await);
        report
    }
}

/// Waits for the work that is running. Returns a warning that names the work that was cut.
async fn finish(lifecycle: &Lifecycle) -> Option<String> {
    let time = lifecycle.finish_time();
    let cut = lifecycle.finish(time).await;
    (!cut.is_empty()).then(|| {
        format!(
            "calls or other work did not end within {time:?}, and were cut: {}; `Lifecycle::set_finish_time` gives them \
             more time",
            cut.join(", ")
        )
    })
}

/// Lets the program's services hand over, and ends the calls of other nodes. Returns warnings.
///
/// The first hand-over may need calls of other nodes, for example if the successor fetches the data. But such calls can
/// also bring new work, which a second hand-over must pass on.
async fn hand_over_services(context: &Context) -> Vec<String> {
    let lifecycle = &context.lifecycle;
    let mark = lifecycle.mark();
    let was_idle = lifecycle.unfinished(mark).is_empty();
    let mut warnings = context.services.hand_over_optional().await;
    lifecycle.refuse_all();
    warnings.extend(finish(lifecycle).await);
    if !was_idle || lifecycle.mark() != mark {
        let mut again = context.services.hand_over_optional().await;
        again.retain(|warning| !warnings.contains(warning));
        warnings.extend(again);
    }
    warnings
}

/// Releases the locks and elections that protect no work any more. Returns warnings.
async fn release_locks(guards: &Guards) -> Vec<String> {
    let mut warnings = Vec::new();
    if !guards.release_dropped().await {
        warnings
            .push("a lock or an election was not released in time; it is free after its time to live".into());
    }
    let held = guards.still_held();
    if !held.is_empty() {
        warnings.push(format!(
            "the program still holds the locks or elections {}, so they are free only after their time to live; drop the \
             guards at `Lifecycle::winding_down`",
            held.join(", ")
        ));
    }
    warnings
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

/// Marks this node as draining and waits until it has no partition or shard that another node could take.
///
/// The mark applies only to this boot epoch, so it ends with the process in any case.
async fn drain(drainer: Drainer<'_>, raft: &RaftNode<ClusterState>, report: &mut ShutdownReport) {
    report.led = led(drainer);
    // A shard moves only after its running calls.
    let limit = match drainer.movable_shards().await {
        0 => DRAIN_TIMEOUT,
        _ => DRAIN_TIMEOUT + drainer.context.lifecycle.finish_time(),
    };
    if raft.status().voters.len() > 1 || limit > DRAIN_TIMEOUT {
        let drained = tokio::select! {
            biased;
            drained = timeout(limit, drained(drainer)) => {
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
