//! [`Record`]: the node that runs a job, as the key of the singleton stores it, and the decision who runs it next. Pure.

use std::time::Duration;

use rivven_partition::{Node, NodeStatus, PartitionMap, Start, internal::work_weight};
use serde::{Deserialize, Serialize};

/// Contender for a job: one call of `Cluster::singleton`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidate {
    pub(super) start: Start,
    /// Number of the call in its process.
    pub(super) call: u64,
}

/// Value of the key of a singleton, in JSON. The revision of its last change is the fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Runs the job, or waits until it may. `None` if the job is free.
    pub(super) holder: Option<Candidate>,
    /// Time that the next holder must wait, because this one or one before it may still act.
    pub(super) wait_ms: u64,
}

impl Record {
    pub(super) fn new(holder: Option<Candidate>, wait: Duration) -> Self {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        Self { holder, wait_ms }
    }

    const fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms)
    }
}

/// Time that `me` must wait after it has taken the job, or `None` if it may not take it. The caller checks [`may_run`].
///
/// `record` and `map` must be from one linearizable read. Without a record, somebody may have deleted it while the job
/// ran, so the wait is the `lease` of this node.
pub(super) fn may_take(
    record: Option<&Record>,
    map: &PartitionMap,
    me: &Candidate,
    lease: Duration,
) -> Option<Duration> {
    node_of(map, &me.start)?;
    let Some(record) = record else {
        return Some(lease);
    };
    let is_free = match &record.holder {
        None => true,
        // A write of this candidate with an unknown outcome.
        Some(holder) => holder == me || has_ended(map, &holder.start),
    };
    is_free.then(|| record.wait())
}

/// Whether the node may run jobs: it is active, and has a weight unless no active node has one.
pub(super) fn may_run(map: &PartitionMap, start: &Start, is_dataless: bool) -> bool {
    let is_active = |node: &Node| node.status == NodeStatus::Active;
    let Some(node) = node_of(map, start).filter(|node| is_active(node)) else {
        return false;
    };
    work_weight(map, node, is_dataless) > 0 || !map.nodes().any(|node| is_active(node) && node.weight() > 0)
}

/// Whether the process has ended, or the controller has given it up.
fn has_ended(map: &PartitionMap, start: &Start) -> bool {
    node_of(map, start).is_none_or(|node| matches!(node.status, NodeStatus::Down | NodeStatus::Removed))
}

fn node_of<'a>(map: &'a PartitionMap, start: &Start) -> Option<&'a Node> {
    map.node(start.node)
        .filter(|node| node.registration.start() == *start)
}
