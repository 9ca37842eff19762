//! Tasks and handlers that keep [`Peers`] current.

mod controller;
mod files;
mod rehearsal;
mod survey;

use std::{sync::Arc, time::Duration};

use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_runtime::{ProblemKind, founding::Founders};
use rivven_raft::RaftNode;
use rivven_transport::{Router, TaskGroup, Transport};
use tokio::time::{Instant, sleep_until};

use crate::{bandwidth, condition::SAMPLE_INTERVAL};

pub use self::controller::as_controller;
use crate::{contacts, distance, fitness::limits::Limits, links, peers::Peers, reach::probe};

/// The node reports a problem once more than this many consecutive checks have found its lease expired.
///
/// After an outage, the quorum returns a moment before the lease is renewed. Tolerating a few checks avoids a false
/// report in that moment.
const LAPSES: u32 = 2;

/// Irregular intervals at which a busy node samples the delays of its disk and its process. Each value is a percentage
/// of `SAMPLE_INTERVAL`.
const BUSY_INTERVALS: [u32; 5] = [60, 120, 80, 110, 70];

/// A node counts as busy for this long after a write to its Raft log.
const BUSY_FOR: Duration = Duration::from_secs(2);

/// Registers the handlers of the calls that check whether this node is alive. They must be registered before the first
/// packet arrives.
pub fn serve_pings(router: &Router, founders: &Arc<Founders>) {
    probe::serve(router, founders);
    contacts::serve(router);
}

/// Registers the handler that probes another node on behalf of the controller, when the controller cannot reach that
/// node itself.
pub fn serve_probes(router: &Router, transport: &Transport, founders: &Arc<Founders>) {
    probe::serve_others(router, transport, founders);
}

/// Answers the calls for this node's observations.
pub fn serve(router: &Router, peers: &Arc<Peers>) {
    survey::serve(router, peers);
    bandwidth::measure::serve(router, peers);
    links::serve(router, peers);
}

/// Raises the problem `link-too-slow` while this node is a voter whose round trip to a quorum is too long. Never
/// returns.
pub async fn distance(peers: &Peers) {
    distance::watch(&peers.context, &peers.raft.started().await).await;
}

/// Observes the disk, the process, the link, the files and the lease of this node, and records its problems. Never returns.
pub async fn own_node(peers: Arc<Peers>, tasks: TaskGroup) {
    let context = &peers.context;
    let published = &peers.published;
    let disk = &peers.disk;
    let node = peers.raft.started().await;
    let observe = async {
        let mut lapsed = 0_u32;
        loop {
            disk.sample(&node.log_activity());
            let problems = &context.problems;
            problems.note(ProblemKind::DiskHung, peers.hung_disk());
            let lapse = peers.lapsed_lease();
            lapsed = lapse.as_ref().map_or(0, |_| lapsed.saturating_add(1));
            problems.note(ProblemKind::LeaseNotRenewed, lapse.filter(|_| lapsed > LAPSES));
            context.pause(Limits::current(published).interval()).await;
        }
    };
    let is_open = || {
        let status = node.status();
        status.stopped.is_none() && status.suspended.is_none()
    };
    tokio::join!(
        observe,
        sample(&peers, &node),
        bandwidth::measure::watch(&peers, &node),
        files::watch(context, &tasks, is_open),
        disk.probe(
            || Limits::current(published).disk,
            &node,
            &tasks,
            context.transport.ticks()
        ),
        rehearsal::rehearse(&peers, &node)
    );
}

/// Samples the condition of this node. Never returns.
async fn sample(peers: &Peers, node: &RaftNode<ClusterState>) {
    for share in BUSY_INTERVALS.into_iter().cycle() {
        let is_busy = node.log_activity().idle_for().is_some_and(|idle| idle < BUSY_FOR);
        // A busy node samples at irregular times, because a CPU quota throttles a process at regular intervals. Regular
        // samples could all fall between the throttled periods, and miss the throttling. An idle node samples together
        // with its other timers, to save wake-ups.
        let due = match is_busy {
            true => Instant::now() + SAMPLE_INTERVAL * share / 100,
            false => peers.context.transport.ticks().after(SAMPLE_INTERVAL),
        };
        sleep_until(due).await;
        peers.sample(node, due.elapsed());
    }
}
