//! Draining a node before it is stopped.

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Answer of `POST /v1/nodes/{id}/drain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainBody {
    /// Id of the node.
    pub node_id: NodeId,
    /// `draining`; `down` or `removed` if the node did not run.
    pub status: String,
    /// True if a stop of the node would interrupt nothing.
    pub safe_to_stop: bool,
    /// Partitions that the node leads.
    pub leaders: u64,
    /// What a stop would interrupt; empty if it is safe.
    pub waits: Vec<DrainWaitBody>,
}

/// Interruption that a stop of the node would cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainWaitBody {
    /// Kind of interruption: `leaders`, `no-other-leader`, `below-minimum`, `singletons`, `raft-leader`, `quorum`,
    /// `no-leader`, `resumed`, `other-drained`, `other-impaired`, `state-leader` or `work`.
    pub code: String,
    /// Description, with the remedy if there is one.
    pub text: String,
}

/// Answer of `POST /v1/nodes/{id}/resume`. The node may lead again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumedBody {
    /// Id of the node.
    pub node_id: NodeId,
}
