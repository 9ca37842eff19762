//! Input of the controller's decisions: [`Liveness`] of the nodes, and [`Policy`] for the partitions.

use rivven_settings::InSyncRule;
use serde::{Deserialize, Serialize};

/// Liveness of a node, as seen by the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Liveness {
    /// The node answers.
    Alive,
    /// The node may be dead. It keeps its replicas and gets no new ones. To act on a confirmed suspicion (and a failed
    /// probe), pass [`Self::Dead`].
    Suspect,
    /// The node is dead: confirmed by other members, and unreachable for the controller.
    Dead,
    /// The node left the cluster gracefully.
    Left,
    /// The node was never seen, as after a restart of the controller. Treated like [`Self::Suspect`]; the caller
    /// changes it to [`Self::Dead`] once the node has had enough time to appear.
    Unknown,
}

/// Parameters of partitions with data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Source of the in-sync replicas.
    pub in_sync: InSyncRule,
    /// Leader lease in milliseconds. The successor of a leader that was found dead, without proof that its process has
    /// ended, waits this long from then. 0, the default, disables the wait.
    pub lease_ms: u64,
    /// Time in milliseconds that a leader gets to release a partition for a planned handover. Used with
    /// [`InSyncRule::Reported`]; 0, the default, disables the wait.
    pub release_ms: u64,
}
