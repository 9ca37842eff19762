//! Names on which the census, its nodes and its clients agree.

use rivven_cluster::NodeId;

pub(super) const FOUNDERS: [NodeId; 3] = [1, 2, 3];

/// Founder that never restarts, because a restart would hide what its process leaks.
pub(super) const WITNESS: NodeId = 1;

/// Members that come and go have ids above this one.
pub(super) const GUEST_IDS: NodeId = 100;

/// Name of the topic and of the state that stay.
pub(super) const LASTING: &str = "lasting";

/// Start of the name of everything that comes and goes.
pub(super) const TRANSIENT: &str = "transient-";

/// File beside the data directory with the name of a further state that the node runs.
pub(super) const STATE_FILE: &str = "further-state";

/// Files beside the data directory that make the node leak, or drop the history of keys. It removes them once it has.
pub(super) const LEAK_FILE: &str = "leak";
pub(super) const COMPACT_FILE: &str = "compact";

/// Gauge with the number of tasks on the runtime of a node.
pub(super) const TASKS_METRIC: &str = "census_tasks";

/// Name of the topic, and of the state, of `round`.
pub(super) fn of_round(round: u32) -> String {
    format!("{TRANSIENT}{round}")
}

/// Name of a client of `round`, and of all that it creates.
pub(super) fn of_client(round: u32, number: u32) -> String {
    format!("{TRANSIENT}{round}-{number}")
}
