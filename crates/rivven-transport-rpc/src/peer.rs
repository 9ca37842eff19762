//! Identities of the two ends of a connection.

use std::time::Duration;

use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId};

/// Identity of this node: cluster and node id from its certificate, instance and boot epoch from its data
/// directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalIdentity {
    /// Cluster in this node's certificate.
    pub cluster: ClusterId,
    /// Node id in this node's certificate.
    pub node: NodeId,
    /// Id of the data directory in use.
    pub instance: InstanceId,
    /// Number of this start of the data directory.
    pub boot_epoch: BootEpoch,
}

impl LocalIdentity {
    /// Identity that peers see.
    #[doc(hidden)]
    pub const fn as_peer(&self) -> PeerIdentity {
        PeerIdentity {
            node: self.node,
            instance: self.instance,
            boot_epoch: self.boot_epoch,
        }
    }
}

/// Identity of a peer. Cluster and node id are proven by its certificate; instance and boot epoch are its own
/// claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Node id, proven by the peer's certificate.
    pub node: NodeId,
    /// Id of the peer's data directory.
    pub instance: InstanceId,
    /// Number of the peer's current start.
    pub boot_epoch: BootEpoch,
}

/// Packets on the newest connection with a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathStats {
    /// Smoothed round trip, without the time that the peer needs to answer.
    pub round_trip: Duration,
    /// Packets that this node has sent.
    pub sent_packets: u64,
    /// Sent packets that were lost.
    pub lost_packets: u64,
}

/// Measured round trip and capacity of the link to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkEstimate {
    /// Smoothed round trip, with the queues on the path and without the time that the peer needs to answer.
    pub round_trip: Duration,
    /// Rate at which this node can send calls to the peer; `None` if it is unlimited or not measured.
    pub bytes_per_second: Option<u64>,
    /// Largest UDP payload that is known to pass, in bytes; `None` if it is not measured.
    pub packet_bytes: Option<u16>,
    /// Time for which a call may wait at the peer if all its clients call at once; zero if it has few, or does not say.
    pub queue: Duration,
}

impl LinkEstimate {
    /// Round trips that a small call may take: its own, and two for the retransmission of a lost packet.
    const ROUND_TRIPS: u32 = 3;

    /// Creates an estimate.
    #[must_use]
    pub const fn new(round_trip: Duration, bytes_per_second: Option<u64>) -> Self {
        Self {
            round_trip,
            bytes_per_second,
            packet_bytes: None,
            queue: Duration::ZERO,
        }
    }

    /// Time limit for a small call that the peer answers within `base`: three round trips longer.
    #[must_use]
    pub const fn answer_timeout(&self, base: Duration) -> Duration {
        base.saturating_add(self.round_trip.saturating_mul(Self::ROUND_TRIPS))
    }
}
