//! Registered nodes and their status.

pub(super) mod level2;

use std::collections::BTreeMap;

use rivven_types::{BootEpoch, InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

/// Addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddrs {
    /// QUIC address, for calls and bulk streams.
    pub quic: PeerAddr,
    /// UDP address, for gossip.
    pub gossip: PeerAddr,
    /// Address of the admin API, if it is reachable for others.
    pub admin: Option<PeerAddr>,
}

/// Data that a node registers on start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// Node id.
    pub node: NodeId,
    /// Id of its data directory.
    pub instance: InstanceId,
    /// Boot epoch of that directory, at most [`MAX_BOOT_EPOCH`](crate::MAX_BOOT_EPOCH).
    pub boot_epoch: BootEpoch,
    /// Addresses of the node.
    pub addrs: NodeAddrs,
    /// Failure domain (rack, availability zone), if known.
    pub zone: Option<String>,
    /// Share of partitions and leaderships, in percent of a normal node: from 0 to [`MAX_WEIGHT`](crate::MAX_WEIGHT),
    /// normally [`NORMAL_WEIGHT`](crate::NORMAL_WEIGHT).
    pub weight: u16,
    /// Application addresses by name, at most [`MAX_ENDPOINTS`](crate::MAX_ENDPOINTS).
    pub endpoints: BTreeMap<String, PeerAddr>,
}

impl Registration {
    /// Start that this registration describes.
    #[must_use]
    pub const fn start(&self) -> Start {
        Start {
            node: self.node,
            instance: self.instance,
            boot_epoch: self.boot_epoch,
        }
    }
}

/// Start of a node: identifies one process by its node, data directory and boot epoch.
///
/// Decisions and reports name the start that they refer to, so that they never apply to another process, such as one
/// with an empty disk and the same node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Start {
    /// Node id.
    pub node: NodeId,
    /// Id of its data directory.
    pub instance: InstanceId,
    /// Boot epoch of that directory.
    pub boot_epoch: BootEpoch,
}

/// Status of a node, decided by the controller or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeStatus {
    /// Registered, but not yet seen alive by the controller.
    Joining,
    /// May hold and lead partitions.
    Active,
    /// Shutting down, or drained by an operator: leads no partition that another in-sync replica can lead, and keeps
    /// its replicas. Ends when the node restarts, since the status applies to one boot epoch. To move its replicas too,
    /// set its weight to 0.
    Draining,
    /// Dead or left: leads nothing, gets no new replicas, and loses its replicas after a delay.
    Down,
    /// Permanently removed. Its id can be reused only by another instance.
    Removed,
}

impl NodeStatus {
    /// Status in lower case, for messages and APIs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Down => "down",
            Self::Removed => "removed",
        }
    }
}

/// Registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Registration of its last start.
    pub registration: Registration,
    /// Current status.
    pub status: NodeStatus,
    /// Time at which it entered that status, in milliseconds of the controller's wall clock; 0 at registration.
    pub since_ms: u64,
    /// Weight set by an operator, which overrides the registered one.
    pub weight_override: Option<u16>,
    /// Time at which it was last found down, in milliseconds of the controller's wall clock; 0 if never.
    pub last_down_ms: u64,
    /// Number of consecutive failures within an hour of the previous one, at most
    /// [`MAX_FLAPS`](crate::MAX_FLAPS).
    pub flaps: u32,
    /// Previous data directories of this node id, oldest first.
    pub former: Vec<InstanceId>,
}

impl Node {
    pub(crate) const fn new(registration: Registration) -> Self {
        Self {
            registration,
            status: NodeStatus::Joining,
            since_ms: 0,
            weight_override: None,
            last_down_ms: 0,
            flaps: 0,
            former: Vec::new(),
        }
    }

    /// Node id.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.registration.node
    }

    /// Zone of the node. Nodes without one count as one zone, since they may fail together.
    #[must_use]
    pub fn zone(&self) -> Option<&str> {
        self.registration.zone.as_deref()
    }

    /// Effective weight, in percent of a normal node. A node of weight 0 takes no replicas and is drained.
    #[must_use]
    pub fn weight(&self) -> u16 {
        self.weight_override.unwrap_or(self.registration.weight)
    }

    /// Whether the node may get replicas: it is neither draining, down nor removed, and has a weight.
    pub(crate) fn takes_replicas(&self) -> bool {
        matches!(self.status, NodeStatus::Joining | NodeStatus::Active) && self.weight() > 0
    }
}
